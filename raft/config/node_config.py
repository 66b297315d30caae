"""The validated contents of a node.toml, and the creation of its state machine."""

from __future__ import annotations

import copy
import hashlib
import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
from attrs import field, frozen

from raft.codec import COMMAND_LIMIT_BYTES, Codec
from raft.config.machines import load_machine
from raft.config.tables import (
    AdvertiseTable,
    EncryptionTable,
    LimitsTable,
    ListenTable,
    MemberTable,
    NodeTable,
    TimingsTable,
)
from raft.core.configuration import Configuration, Member
from raft.errors import BadConfiguration
from raft.interfaces import IOnDiskStateMachine
from raft.security.credentials import NodeCredentials
from raft.security.keys import NO_KEYS, Keyring

MACHINE_DIRECTORY = "machine"
"""The subdirectory of the data directory in which an on-disk state machine keeps its files."""


@frozen
class NodeConfig:
    """The validated contents of one node.toml."""

    path: Path
    node: NodeTable
    listen: ListenTable
    advertise: AdvertiseTable
    members: tuple[MemberTable, ...] = ()
    """The first members of the cluster; empty for a node that waits to be added to one."""
    timings: TimingsTable = TimingsTable()
    limits: LimitsTable = LimitsTable()
    warnings: tuple[str, ...] = ()
    """One sentence for each setting that is allowed, but probably a mistake."""
    credentials: NodeCredentials | None = None
    """The credentials from `[tls]`, or None if the file has no such table."""
    encryption: EncryptionTable | None = None
    inherits_upgrades: bool = field(default=False, kw_only=True, eq=False)
    """Whether the file leaves `node.upgrades` out."""
    _given_keys: frozenset[str] | None = field(
        default=None, kw_only=True, eq=False, repr=False, alias="_given_keys"
    )
    """The keys that the file has in `[node]` and `[limits]`, or None without a file."""

    def read_keys(self) -> Keyring:
        """Load the keys that `[encryption]` names. This blocks, and may raise BadConfiguration."""
        try:
            return self.encryption.read_keys(self.path.parent) if self.encryption else NO_KEYS
        except BadConfiguration as error:
            raise BadConfiguration(f"{self.path}: encryption: {error}") from None

    @property
    def cluster_id(self) -> str | None:
        """The id that bootstrapping from this file gives the cluster [RULES M8].

        It has 32 hexadecimal digits, derived from the cluster's name and the sorted ids and peer
        addresses of its first members. Nodes with the same members therefore agree on it without
        communicating. It is None without members: such a node adopts the id of the cluster that
        adds it.
        """
        if not self.members:
            return None
        members = sorted([member.id, member.peers] for member in self.members)
        named = json.dumps([self.node.cluster, members], separators=(",", ":"))
        return hashlib.sha256(named.encode()).hexdigest()[:32]

    def arguments_for(self, kind: type) -> dict[str, Any]:
        """Return the keyword arguments that the configuration file sets for the class `kind`."""
        return {
            key.metadata["sets"][1]: getattr(table, key.name)
            for table in (self.node, self.listen, self.timings, self.limits)
            for key in attrs.fields(type(table))
            if key.metadata["sets"] and key.metadata["sets"][0] is kind
        }

    @property
    def machine_directory(self) -> Path:
        """The directory that is reserved for the files of an on-disk state machine."""
        return self.node.data_directory / MACHINE_DIRECTORY

    def limited(self, codec: Codec) -> Codec:
        """Return a copy of `codec` whose command size limit takes the file's into account.

        If both the codec and `limits.command_bytes` set a limit, the smaller one applies.

        A limit that is left at its default is ignored. The result never exceeds
        `limits.uncommitted_bytes`.
        """
        chosen = {codec.limit_bytes, self.limits.command_bytes} - {COMMAND_LIMIT_BYTES}
        limited = copy.copy(codec)
        limited.limit_bytes = min(*(chosen or {COMMAND_LIMIT_BYTES}), self.limits.uncommitted_bytes)
        return limited

    def machine_class(self) -> Callable[..., object]:
        """Import the class that `node.machine` names; raise ValueError, which names the key."""
        added, beside = self.node.machine_path, Path(os.path.abspath(self.path.parent))
        if added != beside and not os.path.isdir(added):
            raise ValueError(f"node.machine_path: {added} is not a directory; correct or remove it")
        try:
            return load_machine(self.node.machine, [added, beside])
        except ValueError as error:
            raise ValueError(f"node.machine: {error}") from error

    @property
    def first_configuration(self) -> Configuration:
        """The membership in the first log entry, which is the same on all first members."""
        return Configuration(
            members=tuple(
                Member(id=member.id, peer_address=member.peers, client_address=member.clients)
                for member in self.members
            )
        )


def make_machine(config: NodeConfig) -> object:
    """Create an instance of the state machine class that the file names.

    A class that implements `IOnDiskStateMachine` is called with the path of its directory, as a
    string. That directory belongs to the state machine, and may not exist yet. Any other class is
    called with no arguments.

    Raises:
        BadConfiguration: the class cannot be imported or instantiated.
    """
    name = config.node.machine
    try:
        kind = config.machine_class()
        if IOnDiskStateMachine.implementedBy(kind):
            return kind(str(config.machine_directory))
        return kind()
    except Exception as error:
        reason = f"{type(error).__name__}: {' '.join(str(error).split())}"
        raise BadConfiguration(
            f"{config.path}: node.machine: {name} cannot be created ({reason}); a class that "
            "implements IOnDiskStateMachine is called with its directory, and any other with no "
            "arguments"
        ) from error
