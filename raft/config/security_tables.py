"""The tables of node.toml that name certificates and keys."""

from __future__ import annotations

import os
from pathlib import Path

from attrs import field, frozen

from raft.config.tables import as_text, read_by, shown
from raft.security.credentials import TLS_VERSIONS, NodeCredentials


def _version(value: object) -> object:
    if value not in TLS_VERSIONS:
        raise ValueError(f'expected "1.2" or "1.3", got {shown(value)}; write it in quotes')
    return value


def _file(value: object) -> str:
    if "-----BEGIN" in str(value):
        # The usual error would show the key.
        raise ValueError("expected a path, got PEM; put it into a file, and name that")
    return as_text(value)


def _below(directory: Path, path: str) -> str:
    return os.path.join(directory, os.path.expanduser(path)) if path else ""


@frozen
class TlsTable:
    """`[tls]`: mutual TLS for peers and clients."""

    certificate: str = field(metadata=read_by(_file))
    """The PEM file with this node's certificate, then its intermediates. The certificate has the
    URI `raft://CLUSTER/peer/ID`, and the purposes `serverAuth` and `clientAuth`."""
    key: str = field(default="", metadata=read_by(_file))
    """Its key, without a passphrase, in a file that other users cannot read; by default the file
    of `certificate`."""
    authorities: str = field(default="", metadata=read_by(_file))
    """The roots that sign nodes and clients; by default `authorities.pem` beside `certificate`."""
    client_authorities: str = field(default="", metadata=read_by(_file))
    """More roots, which the port for peers does not trust."""
    access: str = field(default="", metadata=read_by(_file))
    """The file of tokens, names from other authorities, and denied names."""
    minimum: str = field(default="1.3", metadata=read_by(_version))
    """The oldest version of TLS for clients; `"1.2"` lets old ones in."""

    def credentials(self, directory: Path, cluster: str) -> NodeCredentials:
        """Return the table's value; relative paths start at `directory`."""
        return NodeCredentials(
            certificate=_below(directory, self.certificate),
            key=_below(directory, self.key),
            authorities=_below(directory, self.authorities),
            client_authorities=_below(directory, self.client_authorities),
            access=_below(directory, self.access),
            minimum=self.minimum,
            cluster=cluster,
        )
