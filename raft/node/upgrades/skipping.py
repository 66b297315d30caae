"""The leader's checks before it appends an entry that skips a command.

The checks only keep nodes from stopping needlessly. Safety does not depend on them: a node that has
executed the command stops when it reaches the skip entry (`raft.replica.skips`).
"""

from __future__ import annotations

from attrs import define
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft.core.outputs import Refusal
from raft.core.roles import Leader
from raft.errors import BadCommand, NotAppended, NotFound, OutcomeUnknown, RaftError, Refused
from raft.formats.records import Kind, encode_skip
from raft.node.context import NodeContext, Serving
from raft.node.log.node_log import NodeLog
from raft.node.requests.answers import Outcome
from raft.node.requests.batches import Batch
from raft.node.requests.pending import PendingRequests
from raft.node.requests.refusals import refusal
from raft.replica.skips import SKIPPABLE, SKIPS_LIMIT

_log = Logger()


@define(eq=False)
class Skipping:
    """Handles requests to skip an entry, on the leader."""

    context: NodeContext
    serving: Serving
    log: NodeLog
    pending: PendingRequests

    async def skip(self, index: int, timeout_seconds: float) -> int:
        """Make all nodes skip the command of entry `index`, and return the skip entry's index.

        The skip entry is committed by then. If the log already has one, no other is appended.

        Raises:
            RaftError: as for `RaftService.skip`.
        """
        at = self._checked(index)
        if at:
            return at
        answered: Deferred[list[Outcome]] = Deferred()

        def answer(result: list[Outcome] | RaftError) -> None:
            if isinstance(result, RaftError):
                answered.errback(result)
            else:
                answered.callback(result)

        deadline = self.context.clock() + timeout_seconds
        batch = Batch([encode_skip(index)], deadline, answer, Kind.SKIP)
        self.pending.write(batch)
        await answered
        if not batch.start:
            raise OutcomeUnknown(
                "the request to skip was submitted, but its index in the log is not known"
            )
        _log.warn("Entry {at} says that entry {index} is skipped", at=batch.start, index=index)
        return batch.start

    def _checked(self, index: int) -> int:
        """Refuse an entry that cannot be skipped. Return the index of an existing skip, or 0."""
        self.serving.seconds_of(None)
        if not isinstance(index, int) or index < 1:
            raise BadCommand(f"index is {index!r}, but must be the integer index of a log entry")
        server, skips = self.context.server, self.log.encoding.skips
        state = server.state
        if not isinstance(state, Leader):
            raise refusal(self.context, Refusal.NOT_LEADER)
        if not self.context.settings.hold:
            raise Refused(
                "nothing can be skipped while the nodes apply entries: start the nodes with "
                "--hold (an embedding application sets NodeSettings.hold), then skip, then start "
                "them as usual"
            )
        if server.commit_index < state.first_index:
            raise NotAppended(
                "this leader is newly elected and does not know yet what is committed; try again"
            )
        self._check_entry(index)
        if at := skips.at(index):
            if at >= server.apply_end:
                raise NotAppended(
                    f"entry {at} already skips entry {index}, and is not committed yet; try again"
                )
            return at
        done = self.context.replica.skips.done
        if len(done | set(skips.named.values())) >= SKIPS_LIMIT:
            raise Refused(
                f"{SKIPS_LIMIT} entries were skipped already, which is the limit; correct "
                "the state machine so that it can apply this entry"
            )
        return 0

    def _check_entry(self, index: int) -> None:
        last_applied, commit_index = (
            self.context.replica.last_applied,
            self.context.server.commit_index,
        )
        if index <= last_applied:
            raise Refused(
                f"entry {index} cannot be skipped, because it was already applied: this node "
                f"started with the state as of entry {last_applied}. If only a minority has "
                "applied it, stop those nodes for the skip, and let them join again afterwards"
            )
        if index > commit_index:
            raise NotFound(
                f"entry {index} is not committed; the last committed entry is {commit_index}"
            )
        try:
            kind = self.log.record(index).kind
        except KeyError:
            raise NotFound(f"entry {index} is compacted into a snapshot") from None
        if kind not in SKIPPABLE:
            raise Refused(
                f"entry {index} is not a command but of kind {Kind(kind).name.lower()}, which "
                "runs no application code and cannot be skipped"
            )
