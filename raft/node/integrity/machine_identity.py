"""The identity of the state machine that wrote a data directory, in its file `state-machine`."""

from __future__ import annotations

import json
from typing import Final

import msgspec

from raft.replica import Replica
from raft.replica.machine import is_built_in

BUILT_IN: Final = "built-in"
CLASS: Final = "class"
HAND_WRITTEN: Final = "hand-written"


class MachineIdentity(msgspec.Struct, array_like=True, frozen=True):
    """Which state machine has written a log.

    Attributes:
        kind: `BUILT_IN`, `CLASS` for any `Durable` class, or `HAND_WRITTEN`.
        name: its `machine_name`, if it has one.
        class_name: the name of a hand-written class without its module, or "" if it is unknown.
        has_data: whether it has accepted a command.
    """

    kind: str
    name: str = ""
    class_name: str = ""
    has_data: bool = True

    @classmethod
    def of(cls, replica: Replica) -> MachineIdentity:
        """Return the identity of a replica's state machine, which has no data yet."""
        kind, name = type(replica.machine), replica.resolved.name
        if replica.class_machine is not None:
            return cls(CLASS, has_data=False)
        if is_built_in(kind):
            return cls(BUILT_IN, name, has_data=False)
        return cls(HAND_WRITTEN, name[:50], kind.__name__[:50], has_data=False)

    @classmethod
    def decode(cls, marker: str) -> MachineIdentity | None:
        """Return the identity in a marker file, or None if it is missing or unreadable."""
        try:
            return msgspec.json.decode(marker, type=MachineIdentity)
        except msgspec.DecodeError:
            return None

    def encode(self) -> str:
        """Return the identity as one line of ASCII."""
        return json.dumps(msgspec.structs.astuple(self))

    def is_same(self, other: MachineIdentity) -> bool:
        """Return whether two identities are known to name one state machine, in any release."""
        if self.kind != other.kind:
            return False
        if self.name and other.name:
            return self.name == other.name
        return self.class_name == other.class_name

    def __str__(self) -> str:
        if self.kind == BUILT_IN:
            default = ", which is the default" if self.name == "kv" else ""
            return f'the built-in state machine "{self.name}"{default}'
        if self.kind == CLASS:
            return "a replicated class"
        if not self.class_name and not self.name:
            return "a state machine of your own"
        parts = self.class_name, self.name and f'"{self.name}"'
        return f"the state machine {' '.join(filter(None, parts))}"
