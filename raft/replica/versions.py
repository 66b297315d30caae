"""The state machine's active version, and the versions that this node's code supports.

The active version is part of the replicated state. It changes only through log entries, so every
node changes its behaviour at the same command. A node that does not support the new version stops
at that entry, which is enough to prevent divergence. To spare nodes that stop, a leader first asks
every member, and proposes no version during a membership change.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from attrs import define

from raft.codec import UNREADABLE
from raft.errors import BadConfiguration, NodeFailed, StateMachineFailed
from raft.formats.records import HIGHEST_VERSION
from raft.interfaces import IVersionedStateMachine
from raft.replica.machine import Machine
from raft.replica.outcomes import skip_remedy, where

SECTION: Final = ("version", 1)
"""The section of a snapshot that holds the active version. It is omitted for version 1."""

_decode: Final = msgspec.msgpack.Decoder(int).decode


class VersionRetired(StateMachineFailed):
    """An entry or a snapshot is of a version below the state machine's `oldest_version`."""


@define(eq=False)
class Versions:
    """The supported and active versions of one node's state machine.

    Attributes:
        oldest: the oldest version that the state machine supports; 1 if it is unversioned.
        newest: the newest version that it supports; 1 if it is unversioned.
        active: the version that the cluster currently uses.
        is_behind: whether the active version is older than the oldest supported one.
    """

    _resolved: Machine
    machine: IVersionedStateMachine | None
    oldest: int = 1
    newest: int = 1
    active: int = 1
    is_behind: bool = False

    @classmethod
    def of(cls, machine: Machine) -> Versions:
        """Read the versions of `machine`; raise `BadConfiguration` if they are invalid."""
        if (versioned := machine.versioned) is None:
            return cls(machine, None)
        oldest = _checked(versioned, "oldest_version", machine.oldest_version)
        newest = _checked(versioned, "version", versioned.version)
        if oldest > newest:
            raise BadConfiguration(
                f"{_name(machine.instance)}.oldest_version is {oldest}, above its version {newest}"
            )
        versions = cls(machine, versioned, oldest, newest)
        versions._set(1)
        return versions

    @property
    def has_any(self) -> bool:
        """Whether the state machine is versioned."""
        return self.machine is not None

    @property
    def first(self) -> int:
        """The version to which a new cluster switches before its first command."""
        return max(self.oldest, min(self._resolved.first_version, self.newest))

    def _set(self, version: int) -> None:
        self.active, self.is_behind = version, version < self.oldest
        if self.machine is not None:
            try:
                self.machine.active_version = version
            except Exception as error:
                raise BadConfiguration(
                    f"{_name(self.machine)}.active_version cannot be set ({error}); make it an "
                    "ordinary attribute"
                ) from error

    def repeat(self) -> None:
        """Give the state machine the active version again."""
        self._set(self.active)

    def resume(self, version: int, what: str) -> None:
        """Activate `version` before the state that `what` describes is loaded.

        Raises:
            StateMachineFailed: the state machine does not support that version.
        """
        if not self.oldest <= version <= self.newest:
            raise self._mismatch(f"{what} is of", version)
        self._set(version)

    def switch(self, version: int, index: int) -> None:
        """Apply the switch to `version` at entry `index`. An older version has no effect.

        Raises:
            StateMachineFailed: the state machine does not support the version, or its `switch`
                failed.
        """
        if version <= self.active:
            # This lets a leader append a version without knowing what its predecessor appended.
            return
        if not self.oldest <= version <= self.newest:
            steps = _after_wrong_machine(index) if version > self.newest else ""
            raise self._mismatch(f"entry {index} switches to", version, steps)
        try:
            if self.machine is not None:
                self.machine.switch(version)
        except NodeFailed:
            raise
        except Exception as error:
            raise StateMachineFailed(
                f"the state machine failed to switch to version {version} at entry {index}: "
                f"{type(error).__name__}, {where(error)}; {skip_remedy(index)}"
            ) from error
        self._set(version)

    def refuse_command(self, index: int) -> None:
        """Raise `StateMachineFailed` for the command at `index`: its version is too old.

        This node's state machine no longer supports the version that is active at that entry.
        """
        raise self._mismatch(f"entry {index} is a command for", self.active)

    def _mismatch(self, what: str, version: int, steps: str = "") -> StateMachineFailed:
        can = f"{self.oldest} to {self.newest}" if self.oldest < self.newest else f"{self.newest}"
        text = f"{what} version {version} of the machine, this node supports {can}"
        if version > self.newest:
            return StateMachineFailed(f"{text}: upgrade it{steps}")
        return VersionRetired(
            f"{text}: first run an intermediate release that also supports version {version}. "
            f"Once the cluster has switched to version {self.oldest}, run `raft snapshot` for "
            "each node"
        )

    # The section of a snapshot.

    def section(self) -> Iterator[bytes]:
        """Return the snapshot slices that hold the active version."""
        return iter([msgspec.msgpack.encode(self.active)])

    def restore(self, slices: Iterable[bytes], what: str) -> None:
        """Activate the version in a snapshot's slices. No slices means version 1.

        Raises:
            StateMachineFailed: the state machine does not support that version, or the slices
                cannot be decoded.
        """
        found = b"".join(slices)
        try:
            version = _decode(found) if found else 1
        except UNREADABLE as error:
            raise StateMachineFailed(f"{what} has an unreadable version: {error}") from error
        self.resume(version, what)


def _after_wrong_machine(index: int) -> str:
    return (
        ". If there is no such version, another state machine has run on this directory and "
        "appended the entry, as the default one does without node.machine. Then save the state "
        f"before it with `raft replay DIR --machine MACHINE --to {index - 1} --save FILE`, and "
        "restore that file into a new cluster"
    )


def _checked(machine: object, name: str, value: object) -> int:
    if isinstance(value, int) and not isinstance(value, bool) and 1 <= value <= HIGHEST_VERSION:
        return value
    raise BadConfiguration(f"{_name(machine)}.{name} is {value!r}; give an integer, 1 or more")


def _name(machine: object) -> str:
    return f"{type(machine).__module__}.{type(machine).__qualname__}"
