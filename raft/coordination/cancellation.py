"""Cancellation of an application's work when its lock or lease can no longer be relied on."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from twisted.internet.defer import Deferred

from raft.coordination.deferreds import unheard
from raft.runtime.application_log import logger
from raft.runtime.twisted_internals import cancel_and_watch

T = TypeVar("T")

CLEANUP_SECONDS: Final = 1.0
"""How long cancelled work may clean up before it is logged as going on."""


def report_unended(name: str) -> None:
    """Log that the cancelled work under the lock or lease `name` goes on."""
    logger(__name__).error(
        "The work under %s was cancelled but has not ended, and may overlap with that of the next "
        "holder. Let it raise CancelledError again, and await only what can be cancelled",
        name,
    )


def _report_hidden(name: str) -> None:
    # A Deferred that stands for no work at all looks the same, so this is not an error.
    logger(__name__).warning(
        "The work under %s was cancelled while it awaited a Deferred without a canceller. A thread "
        "or a LoopingCall behind that has not ended, and may overlap with the next holder's work",
        name,
    )


async def until(
    alarm: Deferred[None], work: Deferred[T], clock: Any, name: str, error: Callable[[], Exception]
) -> T:
    """Await `work`; if `alarm` fires first, cancel it, and raise `error()` however it then ends.

    Work that catches its cancellation has not finished, and libraries report a cancellation with
    errors of their own.
    """
    ended: Deferred[None] = Deferred()
    is_cancelled = False

    def note_end(result: object) -> object:
        ended.callback(None)
        return result

    def cancel(_: None) -> None:
        nonlocal is_cancelled
        if ended.called:
            return
        is_cancelled = True
        report = clock.callLater(
            CLEANUP_SECONDS, lambda: (_report_hidden if ended.called else report_unended)(name)
        )
        # A thread or a `LoopingCall` goes on although its Deferred has failed.
        hidden = cancel_and_watch(work)
        ended.addCallback(lambda _: hidden).addCallback(
            lambda _: report.active() and report.cancel()
        )

    work.addBoth(note_end)
    unheard(alarm.addCallback(cancel))
    try:
        result = await work
    except Exception as cause:
        if is_cancelled:
            raise error() from cause
        raise
    finally:
        # This also runs if the garbage collector closes the coroutine, possibly in another thread.
        if ended.called:
            alarm.cancel()
    if is_cancelled:
        raise error()
    return result
