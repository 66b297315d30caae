"""The start and the end of one attempt at a job."""

from __future__ import annotations

from traceback import format_exception_only

from twisted.internet.defer import Deferred, succeed

from raft.coordination import Coordination, Item
from raft.machines.coordination.checks import LONGEST_SECONDS
from raft.machines.coordination.queues import ERROR_BYTES


def take(coordination: Coordination, queue: str) -> Deferred[Item]:
    """Wait for a job, which is this worker's for as long as its lease lasts."""
    return coordination.queue(queue, backoff=True).get(seconds=LONGEST_SECONDS)


def settle(item: Item, error: BaseException | None) -> Deferred[bool]:
    """Finish or retry a job, unless its handler has; fire with False if it was taken back."""
    if item.is_settled:
        return succeed(True)
    if error is None:
        return item.done()
    text = "".join(format_exception_only(error)).strip()[:ERROR_BYTES]
    return item._fail(text.encode(errors="backslashreplace").decode())
