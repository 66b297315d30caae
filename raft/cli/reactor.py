"""Running a command's coroutine in the reactor, with cancellation by Ctrl-C or SIGTERM."""

from __future__ import annotations

import signal
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

import click

END_SECONDS: Final = 5.0
"""How long interrupted work may take to clean up."""

Result = TypeVar("Result")


def perform(
    work: Callable[[Any], Coroutine[Any, Any, Result]], end_seconds: float = END_SECONDS
) -> Result:
    """Run `work(reactor)` and return its result. This can be called only once per process.

    If the reactor is stopped early, the work is cancelled and has `end_seconds` to clean up.

    Raises:
        click.Abort: the work was interrupted.
        Exception: whatever `work` raises.
    """
    from twisted.internet.defer import Deferred
    from twisted.internet.task import react

    from raft.runtime.monotonic_reactor import monotonic_reactor
    from raft.runtime.stop_signals import defer_stop_signals

    results: list[Result] = []
    errors: list[Exception] = []
    interruptions: list[Deferred[None]] = []

    async def main(reactor: Any) -> None:
        try:
            results.append(await work(reactor))
        except Exception as error:
            errors.append(error)

    def begun(given: Any) -> Deferred[None]:
        defer_stop_signals(given)
        reactor = monotonic_reactor(given)
        working = Deferred.fromCoroutine(main(reactor))
        reactor.addSystemEventTrigger("before", "shutdown", interrupted, reactor, working)
        return working

    def interrupted(reactor: Any, working: Deferred[None]) -> Deferred[None] | None:
        if working.called:
            return None
        # A program that the work starts from here on would inherit SIG_IGN.
        _handle_stop_signals(lambda *_: None)
        ended: Deferred[None] = Deferred()
        interruptions.append(ended)
        working.addBoth(ended.callback)
        working.cancel()
        return ended.addTimeout(end_seconds, reactor, lambda *_: None)

    try:
        react(begun, [])
    except SystemExit:
        # `react` always ends with SystemExit, but the caller chooses the exit code.
        pass
    if interruptions:
        # At its exit, Python replaces a handler with the default action, which sets the exit code.
        _handle_stop_signals(signal.SIG_IGN)
        raise click.Abort
    if errors:
        raise errors[0]
    return results[0]


def _handle_stop_signals(action: Any) -> None:
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, action)
