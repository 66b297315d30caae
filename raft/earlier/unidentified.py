"""Finds the state machine of a directory in which an earlier release has recorded no identity.

The built-in state machines can be tried on its log. Of any other, the files show only that it is
none of those.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from attrs import frozen

from raft import add_ons
from raft.errors import BadConfiguration, StateMachineFailed
from raft.formats.records import Kind, Record, decode_version
from raft.formats.saved_digest import SavedDigest
from raft.interfaces import HIGHEST_INDEX, IStorage, Recovered
from raft.node.integrity.machine_identity import BUILT_IN, CLASS, HAND_WRITTEN, MachineIdentity
from raft.node.log.entries import READ_BYTES, stored_records
from raft.replica import Replica
from raft.replica.factories import new_machine
from raft.runtime.scratch import make_scratch, remove_scratch

SQLITE: Final = "sqlite"
_CLASSES: Final = {
    "kv": "raft.machines.kv:KeyValueStore",
    "stack": "raft.machines.stack:Stack",
    "echo": "raft.machines.echo:Echo",
    **add_ons.MACHINES,
}
_COMMANDS: Final = frozenset({Kind.COMMAND, Kind.SESSION_COMMAND, Kind.OUTCOME, Kind.RESTORE})


def has_database(directory: Path) -> bool:
    """Return whether the built-in SQLite database has a file in `directory`."""
    return any(directory.glob("database-*.sqlite"))


@frozen
class StoredLog:
    """The files of a starting node, as evidence of its state machine."""

    storage: IStorage
    recovered: Recovered
    saved_digest: SavedDigest | None
    path: str

    def identity(self, own: MachineIdentity) -> MachineIdentity | None:
        """Return the state machine that has written the log, or None if that may be `own`."""
        if self.recovered.snapshot is not None:
            return self._identity_of_snapshot(self.recovered.snapshot.machine, own)
        if any(each.kind == Kind.SCHEMA for each in self._records()):
            # A hand-written state machine may have a schema too.
            return MachineIdentity(CLASS) if own.kind == BUILT_IN else None
        if self.saved_digest is None and has_database(Path(self.path, "machine")):
            # A subclass of the built-in database has the same files.
            return (
                None
                if own.name == SQLITE
                else MachineIdentity(BUILT_IN, SQLITE, "", self.has_commands())
            )
        is_in_memory = own.kind == BUILT_IN and own.name != SQLITE
        if self.saved_digest is None and is_in_memory and any(Path(self.path).glob("machine/*")):
            return MachineIdentity(HAND_WRITTEN, has_data=self.has_commands())
        if (name := self._matching_built_in(own)) is not None:
            is_accepted = self._is_accepted_by(name, self.saved_digest)
            return MachineIdentity(BUILT_IN, name, "", is_accepted)
        if own.kind == HAND_WRITTEN or (own.kind == BUILT_IN and self._may_be_of(own.name)):
            return None
        return MachineIdentity(HAND_WRITTEN, has_data=self.has_commands())

    def has_commands(self) -> bool:
        """Return whether the log has a command, which may have been accepted."""
        commands = (each for each in self._records() if each.kind in _COMMANDS)
        return self.recovered.snapshot is not None or any(True for _ in commands)

    def is_of_former_class(self) -> bool:
        """Return whether only `raft convert` can replay the data."""
        return bool(add_ons.load(add_ons.IS_FORMER_CLASS)(self.recovered.snapshot, self._records()))

    def _records(self) -> Iterator[Record]:
        return stored_records(self.storage, self.recovered, 1)

    @staticmethod
    def _identity_of_snapshot(name: str, own: MachineIdentity) -> MachineIdentity | None:
        if name == "objects":
            return MachineIdentity(CLASS)
        # A subclass has the name of its base class, and a class may have got its name later.
        if (name == own.name and own.kind != CLASS) or (not name and own.kind == HAND_WRITTEN):
            return None
        return MachineIdentity(BUILT_IN if name in _CLASSES else HAND_WRITTEN, name)

    def _matching_built_in(self, own: MachineIdentity) -> str | None:
        """Return a built-in state machine that replays the log to its saved digest, or None."""
        if (stored := self.saved_digest) is None:
            return None
        # Several may give the same results, and the built-in database writes no saved digest.
        for name in sorted(_CLASSES.keys() - {SQLITE}, key=lambda it: (it != own.name, it != "kv")):
            with self._trying(name) as replica:
                for _ in self._replaying(replica, stored.last_index):
                    pass
                if replica.checkpoint() == stored:
                    return name
        return None

    def _may_be_of(self, name: str) -> bool:
        """Return whether a log that no saved digest describes looks like that of a built-in one."""
        if self.saved_digest is not None and name != SQLITE:
            return False
        with self._trying(name) as replica:
            # Each of them switches to its newest version at once, even if no command follows.
            versions = (it for it in self._records() if it.kind == Kind.VERSION)
            if replica.versions.newest in (decode_version(it.payload) for it in versions):
                return True
        return self._is_accepted_by(name, None)

    def _is_accepted_by(self, name: str, until: SavedDigest | None) -> bool:
        """Return whether a built-in state machine accepts one of the commands."""
        with self._trying(name) as replica:
            for _ in self._replaying(replica, until.last_index if until else HIGHEST_INDEX):
                if replica.has_accepted:
                    break
        return replica.has_accepted

    @contextmanager
    def _trying(self, name: str) -> Iterator[Replica]:
        """Yield a temporary replica of a built-in state machine, whose failure ends the block."""
        kind = add_ons.load(_CLASSES[name])
        scratch = make_scratch("raft-trial-") if name == SQLITE else ""
        try:
            replica = Replica(new_machine(kind, scratch))
            with closing(replica), suppress(BadConfiguration, StateMachineFailed):
                replica.open()
                yield replica
        finally:
            remove_scratch(scratch)

    def _replaying(self, replica: Replica, last: int) -> Iterator[None]:
        replica.restorations.read = self.storage.read
        for named in self.recovered.skips.values():
            replica.skips.expect(named)
        last = min(last, self.recovered.runs[-1].end - 1 if self.recovered.runs else 0)
        while replica.last_applied < last:
            _, records = self.storage.read(replica.last_applied + 1, last + 1, READ_BYTES)
            offset = 0
            while offset < len(records):
                offset = replica.apply(records, offset).offset
                yield
