"""The outcome of a replay."""

from __future__ import annotations

from typing import Literal

from attrs import Factory, define, frozen

from raft.replica import Result


@frozen
class Difference:
    """A point at which the replay differs from a recording, or from what the node has stored.

    Attributes:
        kind: what differs: one result, the state, or the digest of all results so far.
        source: what the replay was compared with.
        index: the entry at or after which it differs.
        equal_index: the last entry after which both were found equal, or None.
        recorded: the outcome in the recording, for a result.
        replayed: the outcome in the replay, for a result.
        raised: the machine's exception in the replay, if the result is one.
        parts: the fields or tables that differ, for a state; empty if only its bytes are known.
    """

    kind: Literal["result", "state", "digest"]
    source: Literal["recording", "snapshot", "checkpoint", "restore"]
    index: int
    equal_index: int | None
    recorded: Result | None = None
    replayed: Result | None = None
    raised: BaseException | None = None
    parts: tuple[str, ...] = ()

    @property
    def is_exact(self) -> bool:
        """Whether entry `index` itself caused the difference, as all was equal just before it."""
        return self.equal_index == self.index - 1


@define
class Report:
    """What a replay did and found.

    Attributes:
        last_index: the index of the last entry that was applied.
        digest: the digest at that index, as a node's status reports it.
        commands: how many of the entries were commands.
        has_rows: whether entries held the rows of a `Durable` class, and no count of its commands.
        refused: how many commands ended with an error, exceptions included.
        exceptions: how many commands raised something other than a `CommandError`.
        first_exception: the index of the first of these, and the exception.
        compared: the first and last entry that were compared with a recording.
        differing_results: how many of their results differ.
        compared_states: how often the state was compared.
        equal_state_index: the last entry after which it is the same as in the recording.
        compared_snapshots: the node's snapshots that the replay was compared with.
        is_restored_whole: whether a snapshot of the last state has restored all attributes.
        differences: the first of each kind and source.
        failure: the error with which a node would stop, or refuse to start.
        failed_index: the entry at which a node would stop, if an entry caused the failure.
        answer: the outcome of the query.
        query_exception: what the machine raised at the query, other than a `CommandError`.
        notes: what else the user should know, in sentences.
    """

    last_index: int = 0
    digest: int = 0
    commands: int = 0
    has_rows: bool = False
    refused: int = 0
    exceptions: int = 0
    first_exception: tuple[int, BaseException] | None = None
    compared: tuple[int, int] | None = None
    differing_results: int = 0
    compared_states: int = 0
    equal_state_index: int | None = None
    compared_snapshots: list[int] = Factory(list)
    is_restored_whole: bool = False
    differences: list[Difference] = Factory(list)
    failure: Exception | None = None
    failed_index: int | None = None
    answer: Result | None = None
    query_exception: BaseException | None = None
    notes: list[str] = Factory(list)

    def note(self, sentence: str) -> None:
        """Add a note for the user, unless it is already present."""
        if sentence not in self.notes:
            self.notes.append(sentence)

    def add(self, difference: Difference) -> None:
        """Add a difference, unless one of the same kind and source is already recorded."""
        known = {(each.kind, each.source) for each in self.differences}
        if (difference.kind, difference.source) not in known:
            self.differences.append(difference)

    def first_differences(self) -> list[Difference]:
        """Return the earliest difference, and the first result that differs if that is later.

        The others may follow from these.
        """
        ordered = sorted(self.differences, key=lambda each: (each.index, each.kind != "result"))
        return ordered[:1] + [each for each in ordered[1:] if each.kind == "result"]
