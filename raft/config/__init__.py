"""Parsing and validation of node.toml into frozen values.

The whole file is read once, before anything is started. An error is reported in one line that
names the file, the key, the value and the remedy:

    node.toml: timings.election_timeout: expected a number of seconds from 0.002 to 600, got
    "300ms"; write it without quotes or a unit, such as 0.3

`tables` declares the keys, `parsing` reads a file, `checks` has the rules between keys, and
`node_files` writes the files of new nodes.
"""

from raft.config.checks import HEARTBEATS_IN_TIMEOUT, ipv4_warning, listens_on_ipv4
from raft.config.machines import MACHINES, load_machine
from raft.config.node_config import MACHINE_DIRECTORY, NodeConfig, make_machine
from raft.config.parsing import FILE_BYTES, parse_config, read_config, read_tables
from raft.config.tables import (
    LARGEST_DRIFT,
    LARGEST_FACTOR,
    SLOWEST_RATE,
    AdvertiseTable,
    EncryptionTable,
    LimitsTable,
    ListenTable,
    MemberTable,
    NodeTable,
    TimingsTable,
    TlsTable,
)

__all__ = [
    "FILE_BYTES",
    "HEARTBEATS_IN_TIMEOUT",
    "LARGEST_DRIFT",
    "LARGEST_FACTOR",
    "MACHINES",
    "MACHINE_DIRECTORY",
    "SLOWEST_RATE",
    "AdvertiseTable",
    "EncryptionTable",
    "LimitsTable",
    "ListenTable",
    "MemberTable",
    "NodeConfig",
    "NodeTable",
    "TimingsTable",
    "TlsTable",
    "ipv4_warning",
    "listens_on_ipv4",
    "load_machine",
    "make_machine",
    "parse_config",
    "read_config",
    "read_tables",
]
