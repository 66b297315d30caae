"""Entries that are not executed: the way out if every server stops at the same one.

A machine may raise at a command on every server, and its policy, or the kind of the exception,
may stop the server. Started again, each server stops again. The way out goes through the log, like
everything that all servers must do alike: a later entry names the one that is not to be executed.
So a server looks ahead: `expected` are the coming entries that it knows to be skipped. That the
same log gives the same state rests on two things:

- a skipped command has an outcome, `CommandFailed` with the exception "Skipped": the same
  on every server, kept by its session, and part of the digest;
- a server that executed an entry which the log then skips has another state than the others. It
  stops when it learns of it. So `done`, the entries that were not executed here, is part of the
  replicated state: of snapshots, and of the notes of a machine that is durable by itself.

The leader appends ticks and switches by itself, and would repeat one that was skipped. So a node
that has skipped one asks leaders to withhold it, until the node is started again with other code.

A switch whose migration raises counts as skipped, and the leader then appends the entry that says
so. Otherwise corrected code would replay the switch with success, and reach another state.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Annotated, Final

import msgspec
from attrs import Factory, define
from zlib_ng.zlib_ng import crc32

from raft.codec import UNREADABLE
from raft.errors import BadCommand, CommandFailed, StateMachineFailed
from raft.formats.records import BadRecord, Kind, decode_skip
from raft.replica.outcomes import NOTHING, Outcomes, Result

SECTION: Final = ("skips", 1)
"""The section of a snapshot that names the skipped entries; left out if there are none."""
SKIPS_LIMIT: Final = 1000
"""The most entries of one cluster that may be skipped: each is an operator's decision."""
NEVER: Final = 1 << 63
"""Above every index."""
SKIPPED: Final = "Skipped"
"""The exception that a skipped command's `CommandFailed` names."""
SKIPPABLE: Final = frozenset(
    {Kind.COMMAND, Kind.SESSION_COMMAND, Kind.VERSION, Kind.SCHEMA, Kind.RESTORE, Kind.RECOVERY}
)
"""The kinds of entries that run the application's code."""
SWITCH: Final = "switch"
"""Stands in `Skips.withheld` for the switch to another version or schema."""

_decoder: msgspec.msgpack.Decoder[list[int]] = msgspec.msgpack.Decoder(
    list[Annotated[int, msgspec.Meta(ge=1, le=NEVER - 1)]]
)


def verb_of(payload: bytes) -> str:
    """Return a name that the ticks of a machine share, whatever dates and keys they carry."""
    try:
        command = msgspec.msgpack.decode(payload)
    except UNREADABLE:
        command = None
    if isinstance(command, dict):
        command = command.get("type", sorted(map(str, command)))
    elif isinstance(command, list):
        command = command[0] if command else None
    verb = command if isinstance(command, str | list) else type(command).__name__
    return f"{crc32(repr(verb).encode()):08x}"


@define(eq=False)
class Skips:
    """The entries that this server has not executed, or will not execute.

    Attributes:
        done: the skipped entries at or below `last_applied`: part of the replicated state.
        expected: the skipped entries above it, as committed entries say.
        next: the first of the expected ones, or NEVER.
        withheld: `SWITCH`, and the verbs of the commands, that were first skipped in this process.
        unconfirmed: the switches that have failed here, and that no entry has named yet.
        migration_error: why the last switch failed, or empty.
    """

    done: set[int] = Factory(set)
    expected: set[int] = Factory(set)
    next: int = NEVER
    withheld: set[str] = Factory(set)
    unconfirmed: set[int] = Factory(set)
    migration_error: str = ""

    def expect(self, index: int) -> None:
        """Do not execute entry `index`, which is not applied yet: a committed entry names it."""
        self.expected.add(index)
        self.next = min(self.expected)

    def pass_by(self, index: int) -> None:
        """Note that entry `index` was not executed."""
        self.done.add(index)
        self._forget_to(index)

    def migration_failed(self, index: int, error: str) -> None:
        """Count the switch of entry `index` as skipped."""
        self.done.add(index)
        self.unconfirmed.add(index)
        self.withheld.add(SWITCH)
        self.migration_error = error

    def _forget_to(self, index: int) -> None:
        self.expected = {each for each in self.expected if each > index}
        self.next = min(self.expected, default=NEVER)

    def refused(self, outcomes: Outcomes, index: int) -> Result:
        """Return the outcome of the command of entry `index`, which is not executed."""
        return outcomes.refused(CommandFailed(SKIPPED), index)

    def apply(self, outcomes: Outcomes, index: int, payload: bytes) -> Result:
        """Apply entry `index`, which skips another one: that must not have been executed here.

        Raises:
            StateMachineFailed: it was executed here, and the other servers have not.
        """
        try:
            named = decode_skip(payload)
        except BadRecord:
            named = index
        if named >= index:
            return outcomes.refused(BadCommand("the entry skips none before it"), index)
        if named not in self.done:
            raise StateMachineFailed(
                f"entry {named} was applied here, and entry {index} says that the cluster skips it:"
                " this server's state is another one. Start it again; if it stops here again,"
                " remove it from the cluster and let it join again with empty directories, the"
                " machine's too"
            )
        self.unconfirmed.discard(named)
        return NOTHING

    # The section of a snapshot, and the notes of a durable machine.

    def encode(self) -> bytes:
        """Return the skipped entries as stored: a MessagePack array of their indexes, in order."""
        return msgspec.msgpack.encode(sorted(self.done))

    def section(self) -> Iterator[bytes]:
        """Return the slices of a snapshot's section."""
        return iter([self.encode()])

    def restore(self, slices: Iterable[bytes], what: str) -> None:
        """Take the slices of `encode`; no slices mean that no entry was skipped.

        Raises:
            StateMachineFailed: `what` cannot be read.
        """
        found = b"".join(slices)
        try:
            self.done = set(_decoder.decode(found)) if found else set()
        except msgspec.MsgspecError as error:
            raise StateMachineFailed(f"{what} names no skipped entries: {error}") from error

    def go_on_behind(self, index: int) -> None:
        """Expect nothing at or below `index`: the state includes that entry."""
        self._forget_to(index)
