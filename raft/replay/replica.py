"""A `Replica` for replays, which also keeps the results and exceptions that a node discards."""

from __future__ import annotations

import copy
from typing import Final

from raft.codec import ENCODE_ERRORS, Codec
from raft.codec.encoding import limiting_answers
from raft.errors import StateMachineFailed
from raft.interfaces import HIGHEST_INDEX
from raft.internal_interfaces import IClassMachine, Write
from raft.replica import Replica, Result
from raft.replica.outcomes import Outcomes, where
from raft.replica.queries import LONG

SLICE_SECONDS: Final = 0.02
"""The duration of one step, which bounds the number of results held in memory."""
QUERY_SECONDS: Final = 86_400.0


class _ObservedOutcomes(Outcomes):
    """Keeps the exceptions that the machine raised, by index."""

    __slots__ = ("raised",)

    def __init__(self, codec: Codec, stop_on_error: bool) -> None:
        super().__init__(codec, stop_on_error)
        self.raised: dict[int, BaseException] = {}

    def log_unforeseen(self, error: BaseException, index: int, is_entry: bool = True) -> None:
        self.raised[index] = error


class ReplayingReplica(Replica):
    """A replica that encodes equal results as equal bytes, as its digest does.

    The order of a set differs between processes, and that of a dict may differ between nodes.

    Attributes:
        application: the application's object, which `machine` may be an adapter for.
        results: the results of the last `step`, even if the state machine failed during it.
        raised: the exceptions other than `CommandError` in the last `step` or `ask`, by index.
    """

    def __init__(self, machine: object, codec: Codec) -> None:
        """Raise `BadConfiguration` if `machine` is not a valid state machine."""
        self._encode_as_given, self.application = codec.encode_result, machine
        super().__init__(machine, copy.copy(codec), slice_seconds=SLICE_SECONDS)
        self.codec.encode_result = self._encode_canonically
        outcomes = _ObservedOutcomes(self.codec, self.stops_on_error)
        outcomes.has_own_storage = self._outcomes.has_own_storage
        outcomes.digest, self._outcomes = self._outcomes.digest, outcomes
        self._make_parts()
        self.results: list[Result] = []
        self.raised = outcomes.raised

    def _encode_canonically(self, result: object) -> bytes:
        # Whether a result can be encoded at all is replicated state, so the node's encoder decides.
        content = self._encode_as_given(result)
        if type(result) in (int, bool, str, bytes):
            return content
        try:
            return self.codec.encode_canonical(result)
        except ENCODE_ERRORS:
            return content

    def step(self, records: bytes, offset: int) -> int:
        """Apply `records` from the byte `offset` on for one time slice, and return the next offset.

        The outcomes are left in `results` and `raised`.

        Raises:
            NodeFailed: a node would stop.
        """
        self.results = []
        self.raised.clear()
        applied = self.apply(records, offset, 0, HIGHEST_INDEX)
        self.results = applied.results
        return applied.offset

    def _apply_run(
        self, records: bytes, offset: int, stop: int, results: list[Result] | None
    ) -> int:
        # A result that differs may precede the entry at which `apply` raises.
        if results is not None:
            self.results = results
        return super()._apply_run(records, offset, stop, results)

    def switch_to_newest_version(self) -> None:
        """Switch to the newest version as an entry would, or raise `StateMachineFailed`."""
        if self._notes is not None:
            self._notes.begin()
        version = self.versions.newest
        try:
            self.versions.switch(version, self.last_applied + 1)
        except StateMachineFailed as failure:
            # A node's message advises a skip of the entry, and a trial has no such entry.
            if (error := failure.__cause__) is None:
                raise
            raise StateMachineFailed(
                f"switch({version}) raised {type(error).__name__} at {where(error)}. This was a "
                "trial on a copy, so nothing was changed. Correct it before you deploy"
            ) from error
        if self._notes is not None:
            self.transfer.commit(self._notes)

    def switch_schema(self, writes: list[Write]) -> None:
        """Switch a `Durable` class to this code's schema as an entry with these `writes` would."""
        machine = IClassMachine(self.machine)
        self._enter(self.last_applied + 1, self.last_applied_term, *[self.last_time_us] * 2)
        machine.switch_schema(machine.schema)
        machine.put([writes], b"", self._context)

    @limiting_answers(False)
    def ask(self, payload: bytes) -> Result:
        """Return the outcome of an encoded query, as a node would answer it, however long it takes.

        No entry may be applied afterwards, because this turns off the canonical encoding of
        results.
        """
        self.codec.encode_result = self._encode_as_given
        self.raised.clear()
        if self.resolved.long_queries is None:
            return self.query(payload)
        while (answers := self.answers([payload], only_quick=True)) is None:
            pass
        if answers != [LONG]:
            return answers[0]
        if (view := self.read_view()) is None:
            return self.query(payload)
        try:
            return self.query_outcome(view.query(self.codec.decode(payload), QUERY_SECONDS))
        except Exception as error:
            return self.query_outcome(error)
        finally:
            view.close()
