"""The tables of node.toml that name certificates and keys."""

from __future__ import annotations

import os
import re
from pathlib import Path

from attrs import field, frozen

from raft.config.tables import as_flag, as_text, read_by, shown
from raft.security.credentials import TLS_VERSIONS, NodeCredentials
from raft.security.keys import Keyring


def _version(value: object) -> object:
    if value not in TLS_VERSIONS:
        raise ValueError(f'expected "1.2" or "1.3", got {shown(value)}; write it in quotes')
    return value


def _file(value: object) -> str:
    if re.search(r"-----BEGIN|^[0-9a-fA-F]{64}$", str(value)):
        # The usual error would show the key.
        raise ValueError(
            "expected a path, got a key or certificate; put it into a file, and name that"
        )
    return as_text(value)


def _command(value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or not value:
        raise ValueError('expected a list of words, such as ["pass", "show", "raft"]')
    return tuple(map(as_text, value))


def _below(directory: Path, path: str) -> str:
    return os.path.join(directory, os.path.expanduser(path)) if path else ""


@frozen
class TlsTable:
    """`[tls]`: mutual TLS for peers and clients."""

    certificate: str = field(metadata=read_by(_file))
    """The PEM file with this node's certificate, then its intermediates. The certificate has the
    URI `raft://CLUSTER/peer/ID` or a name that `access` maps, and the purposes `serverAuth` and
    `clientAuth`."""
    key: str = field(default="", metadata=read_by(_file))
    """Its key, without a passphrase, in a file that other users cannot read; by default the file
    of `certificate`."""
    authorities: str = field(default="", metadata=read_by(_file))
    """The CAs that sign nodes and clients, roots or intermediates; by default `authorities.pem`
    beside `certificate`."""
    client_authorities: str = field(default="", metadata=read_by(_file))
    """More CAs, which the port for peers does not trust."""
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


@frozen
class EncryptionTable:
    """`[encryption]`: log and snapshots on this node's disk."""

    key_file: str = field(default="", metadata=read_by(_file))
    """The file of keys, as `raft keys new` writes it: a line of 64 hexadecimal digits for each. The
    first encrypts new files, the others read older ones. Nodes may have different keys."""
    key_command: tuple[str, ...] | None = field(default=None, metadata=read_by(_command))
    """In place of the file: a program that prints the same, with its arguments, as a list. It runs
    once at the start, in the directory of node.toml, for at most 30 seconds."""
    encrypt: bool = field(default=True, metadata=read_by(as_flag))
    """`false` writes plain files again, and keeps the keys for reading."""

    def __attrs_post_init__(self) -> None:
        if bool(self.key_file) == bool(self.key_command):
            raise ValueError("encryption: give either key_file or key_command")

    def read_keys(self, directory: Path) -> Keyring:
        """Fetch the keys; relative paths start at `directory`."""
        if self.key_command:
            found = Keyring.from_command(self.key_command, str(directory))
        else:
            found = Keyring.from_file(_below(directory, self.key_file))
        return Keyring(found.keys, self.encrypt)
