"""The function `query` that an observer gets with its `reset`. It answers without a turn."""

from __future__ import annotations

from contextlib import closing
from threading import Timer
from time import monotonic
from typing import Any

from attrs import define

from raft.codec.encoding import limiting_answers
from raft.errors import BadCommand, RaftError, Refused, Timeout
from raft.node.context import NodeContext
from raft.node.frontend.local_calls import decoded
from raft.node.requests.answers import Outcome, error_of
from raft.replica.queries import LONG


@define(eq=False)
class ResetQuery:
    """Answers queries from the present state, for as long as it `is_valid`."""

    context: NodeContext
    is_valid: bool = True

    def __call__(self, query: object) -> Any:
        """Return the answer to `query`, or raise as `RaftService.read` fails."""
        if not self.is_valid:
            raise Refused("this function works only during the call of reset; use node.read")
        context = self.context
        payload = context.replica.codec.encode(query)
        with limiting_answers(False):
            code, content = outcome = context.calls.run("query", self._answer, payload)
        answer = error_of(outcome) if code else decoded(context, content, BadCommand)
        if isinstance(answer, RaftError):
            raise answer
        return answer

    def _answer(self, payload: bytes) -> Outcome:
        replica, seconds = self.context.replica, self.context.settings.timeout_seconds
        # A simulated clock would stand still during this call.
        deadline = monotonic() + seconds
        while (outcomes := replica.answers([payload], only_quick=True)) is None:
            if monotonic() >= deadline:
                break
        found = outcomes and outcomes[0]
        if found is LONG:
            found = self._answer_on_view(payload, deadline)
        if not found:
            text = "the query of a reset took longer than timings.request_timeout; ask for less"
            raise Timeout(False, text).after(seconds)
        return found

    def _answer_on_view(self, payload: bytes, deadline: float) -> Outcome | None:
        """Run a long query in this thread, since the reset waits for it. Return None if late."""
        replica = self.context.replica
        if (view := replica.read_view()) is None:
            return replica.query(payload)
        timer = Timer(seconds := max(0.0, deadline - monotonic()), view.interrupt)
        with closing(view):
            timer.start()
            try:
                return replica.query_outcome(view.query(replica.codec.decode(payload), seconds))
            except Exception as error:
                return None if monotonic() >= deadline else replica.query_outcome(error)
            finally:
                timer.cancel()
                timer.join()
