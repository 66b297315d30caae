"""The checked content of one node.toml, and the state machine that it names."""

from __future__ import annotations

import copy
import hashlib
import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
from attrs import frozen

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
"""Where in the data directory a machine lives that keeps its own state on the disk."""


@frozen
class NodeConfig:
    """All that one node.toml says, checked."""

    path: Path
    node: NodeTable
    listen: ListenTable
    advertise: AdvertiseTable
    members: tuple[MemberTable, ...] = ()
    """The first configuration; empty for a node that waits to be added to a cluster."""
    timings: TimingsTable = TimingsTable()
    limits: LimitsTable = LimitsTable()
    warnings: tuple[str, ...] = ()
    """What is allowed and yet deserves a second look; one sentence each."""
    credentials: NodeCredentials | None = None
    """What `[tls]` says; None without it."""
    encryption: EncryptionTable | None = None

    def read_keys(self) -> Keyring:
        """Fetch the keys that `[encryption]` names, if any; raise BadConfiguration. Blocks."""
        try:
            return self.encryption.read_keys(self.path.parent) if self.encryption else NO_KEYS
        except BadConfiguration as error:
            raise BadConfiguration(f"{self.path}: encryption: {error}") from None

    @property
    def cluster_id(self) -> str | None:
        """The id that bootstrapping from this file gives the cluster [RULES M8].

        32 hexadecimal digits, derived from the cluster's name and its sorted first members
        (ids and peer addresses): nodes that start from the same members agree on it without
        a word. None without members: the node takes the id of the leader that adds it.
        """
        if not self.members:
            return None
        members = sorted([member.id, member.peers] for member in self.members)
        named = json.dumps([self.node.cluster, members], separators=(",", ":"))
        return hashlib.sha256(named.encode()).hexdigest()[:32]

    def arguments_for(self, kind: type) -> dict[str, Any]:
        """Return the values of the keys that set a field of `kind`, by the field's name."""
        return {
            key.metadata["sets"][1]: getattr(table, key.name)
            for table in (self.node, self.listen, self.timings, self.limits)
            for key in attrs.fields(type(table))
            if key.metadata["sets"] and key.metadata["sets"][0] is kind
        }

    @property
    def machine_directory(self) -> Path:
        """Where a machine that is durable by itself lives; nothing else uses it."""
        return self.node.data_directory / MACHINE_DIRECTORY

    def limited(self, codec: Codec) -> Codec:
        """Return a copy of `codec` with the smaller limit that it or the file has set."""
        chosen = {codec.limit_bytes, self.limits.command_bytes} - {COMMAND_LIMIT_BYTES}
        limited = copy.copy(codec)
        limited.limit_bytes = min(*(chosen or {COMMAND_LIMIT_BYTES}), self.limits.uncommitted_bytes)
        return limited

    def machine_class(self) -> Callable[..., object]:
        """Import the class that `node.machine` names; raise ValueError, which names the key."""
        added, beside = self.node.machine_path, Path(os.path.abspath(self.path.parent))
        if added != beside and not os.path.isdir(added):
            raise ValueError(f"node.machine_path: {added} is no directory; correct or remove it")
        try:
            return load_machine(self.node.machine, [added, beside])
        except ValueError as error:
            raise ValueError(f"node.machine: {error}") from error

    @property
    def first_configuration(self) -> Configuration:
        """The configuration of the first entry, the same on every first member."""
        return Configuration(
            members=tuple(
                Member(id=member.id, peer_address=member.peers, client_address=member.clients)
                for member in self.members
            )
        )


def make_machine(config: NodeConfig) -> object:
    """Return a new machine of the class that the file names.

    One that is durable by itself (`IOnDiskStateMachine`) is made with a single argument, the path
    of its directory, a str: it belongs to this machine, and may not be there yet. Others are made
    with none.

    Raises:
        BadConfiguration: it cannot be made so.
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
            f"{config.path}: node.machine: {name} cannot be made ({reason}); a class that "
            "implements IOnDiskStateMachine gets its directory, any other no argument"
        ) from error
