"""Parsing and validation of node.toml into frozen values.

The whole file is read once, before anything is started. An error is reported in one line that
names the file, the key, the value and the remedy:

    node.toml: timings.election_timeout: expected a number of seconds from 0.002 to 600, got
    "300ms"; write it without quotes or a unit, such as 0.3

`tables` declares the keys, `parsing` reads a file, `checks` has the rules between keys, and
`node_files` writes the files of new nodes.
"""

from typing import TYPE_CHECKING

from raft.add_ons import export_lazily

if TYPE_CHECKING:
    from raft.config.node_config import NodeConfig
    from raft.config.parsing import read_config

__all__ = ["NodeConfig", "read_config"]

export_lazily(globals(), "raft.config.node_config", "raft.config.parsing")
