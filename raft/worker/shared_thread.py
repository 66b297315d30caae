"""The one thread in which asgiref's `sync_to_async` runs the calls of all jobs of a process.

A job may have a cursor or a lock on a connection, so it keeps the same ones until its end. Jobs
share connections in groups. A group whose connections have expired gets no more jobs, and its last
job closes them. A call from outside a job uses the thread's own connections, which stay open.
"""

from __future__ import annotations

import sys
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from functools import partial
from typing import Any, Final

from attrs import define, field

from raft.worker import django_connections as django
from raft.worker.attempts import log

MOST_GROUPS: Final = 3
"""With `CONN_MAX_AGE = 0`, each job would otherwise open a connection."""
MOST_GROUPS_AFTER_ERROR: Final = 6
"""Long jobs in all groups must not keep a connection in use that has become read-only."""
STALL_SECONDS: Final = 5.0
WARNING_SECONDS: Final = 60.0


@define(eq=False)
class _Group:
    """Django's connections by alias, and the number of running jobs that use them."""

    connections: dict[str, Any] = field(factory=dict)
    job_count: int = 0
    has_database_error: bool = False

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Make these the connections of the current thread."""
        own = django.swap_connections(self.connections)
        try:
            yield
        finally:
            self.connections = django.swap_connections(own)


@define(eq=False)
class _Job:
    name: str
    has_called: bool = False
    has_ended: bool = False
    group: _Group | None = None


@define(eq=False)
class _Step:
    """A call or the end of a job, which waits for the thread."""

    job: _Job | None
    run: Callable[[], None]


_current_job: ContextVar[_Job] = ContextVar("raft worker job")


class _SharedThread:
    """Takes the place of the `submit` method of asgiref's executor.

    Only the executor's thread changes the groups and takes steps from the queue.
    """

    def __init__(self, submit: Callable[..., Future[Any]]) -> None:
        self._submit = submit
        self._groups = [_Group()]
        self._steps: deque[_Step] = deque()
        self._held_back: deque[_Step] = deque()
        self._running: _Step | None = None
        self._in_transaction: _Job | None = None
        """The job for which all others wait, because its rollback would undo their writes."""
        self._turn = 0
        """Counts the steps, with those of a transaction as one."""
        self._thread_id: int | None = None

    def __call__(self, function: Callable[..., Any], /, *args: Any, **named: Any) -> Future[Any]:
        future: Future[Any] = Future()
        if (job := _current_job.get(None)) is not None:
            job.has_called = True
        self._add(job, partial(self._call, job, partial(function, *args, **named), future))
        return future

    def end(self, job: _Job) -> None:
        """Release the job's connections after its queued calls."""
        # The executor refuses calls during the exit of the interpreter.
        with suppress(RuntimeError):
            self._add(job, partial(self._leave, job))

    def mark_hung_call(self) -> None:
        """Leave a thread that lasts as long as a hung call, which `raft worker` then abandons."""
        if self._thread_id is not None:
            with suppress(RuntimeError):
                last, name = self._submit(bool), "raft worker queries"
                threading.Thread(target=wait, args=[[last]], name=name, daemon=True).start()

    def _add(self, job: _Job | None, run: Callable[[], None]) -> None:
        self._steps.append(_Step(job, run))
        self._submit(self._serve)

    def _serve(self) -> None:
        if self._thread_id is None:
            self._thread_id = threading.get_ident()
            with suppress(RuntimeError):
                threading.Thread(target=self._watch, name="raft query watcher", daemon=True).start()
        while self._steps:
            step = self._steps.popleft()
            if self._in_transaction not in (None, step.job):
                self._held_back.append(step)
                continue
            self._turn += self._in_transaction is None
            self._running = step
            try:
                step.run()
            except Exception:
                log().exception("Django's database connections cannot be renewed between jobs")
            self._running = None
            # The traceback of a call's error refers to this frame.
            del step
            while self._held_back and self._in_transaction is None:
                self._steps.appendleft(self._held_back.pop())

    def _call(self, job: _Job | None, function: Callable[[], Any], future: Future[Any]) -> None:
        if not future.set_running_or_notify_cancel():
            return
        try:
            future.set_result(self._call_for(job, function))
        except BaseException as error:
            future.set_exception(error)
            # The traceback would form a reference cycle that keeps the handler's variables.
            del future

    def _call_for(self, job: _Job | None, function: Callable[[], Any]) -> Any:
        if job is None or job.has_ended:
            return function()
        group = job.group = job.group or self._join()
        try:
            with group.installed():
                return function()
        except Exception as error:
            group.has_database_error |= django.is_database_error(error)
            raise
        finally:
            is_open = any(map(django.is_in_transaction, group.connections.values()))
            self._in_transaction = job if is_open else None

    def _join(self) -> _Group:
        group = self._groups[-1]
        limit = MOST_GROUPS_AFTER_ERROR if group.has_database_error else MOST_GROUPS
        has_expired = any(map(django.has_expired, group.connections.values()))
        if group.job_count and has_expired and len(self._groups) < limit:
            self._groups.append(group := _Group())
        with group.installed():
            if group.job_count:
                django.close_broken_connections()
            else:
                django.close_connections()
        group.job_count += 1
        return group

    def _leave(self, job: _Job) -> None:
        group, job.group, job.has_ended, self._in_transaction = job.group, None, True, None
        if group is None:
            return
        group.job_count -= 1
        is_newest = group is self._groups[-1]
        if not group.job_count and not is_newest:
            self._groups.remove(group)
        with group.installed():
            django.discard_transactions()
            if not group.job_count:
                group.has_database_error = False
                django.close_connections(only_expired=is_newest)

    def _watch(self) -> None:
        last, since, quiet_until = -1, 0.0, 0.0
        while True:
            time.sleep(STALL_SECONDS / 5)
            now, has_queue = time.monotonic(), bool(self._steps or self._held_back)
            if self._turn != last or not (self._running or self._in_transaction):
                last, since = self._turn, now
            elif has_queue and now >= max(since + STALL_SECONDS, quiet_until):
                quiet_until = now + WARNING_SECONDS
                # A faulty log handler must not end this thread.
                with suppress(Exception):
                    self._warn(now - since)

    def _warn(self, seconds: float) -> None:
        text = "All calls of sync_to_async, and so Django's asynchronous queries, wait for %s"
        if (step := self._running) is not None:
            # With gevent, the thread is a greenlet, which has no entry.
            frame = sys._current_frames().get(self._thread_id or 0)
            stack = traceback.format_stack(frame) if frame else ["an unknown line"]
            text += (
                ", which has occupied their one thread for %d s. Give that call a timeout of its"
                " own, or pass thread_sensitive=False. The thread is at:\n%s"
            )
            name = step.job.name if step.job else "a call from outside the jobs"
            log().warning(text, name, seconds, "".join(stack).rstrip())
        elif (job := self._in_transaction) is not None:
            text += (
                ", which has had a transaction open for %d s. Begin and end a transaction"
                " within one call of sync_to_async"
            )
            log().warning(text, job.name, seconds)


def _shared_thread() -> _SharedThread | None:
    """Return the process's instance, if the application uses Django."""
    bridge = getattr(sys.modules.get("asgiref.sync"), "SyncToAsync", None)
    executor: Any = getattr(bridge, "single_thread_executor", None)
    # An application may have put an executor with several threads there.
    if getattr(executor, "_max_workers", None) != 1 or not django.uses_django():
        return None
    if "_raft_shared_thread" not in vars(executor):
        executor.submit = executor._raft_shared_thread = _SharedThread(executor.submit)
    shared: _SharedThread = executor._raft_shared_thread
    return shared


def begin_job(name: str, context: Context) -> Callable[[], None]:
    """Attribute the calls in `context` to a job, and return the function to call at its end."""
    if (shared := _shared_thread()) is None:
        return lambda: None
    context.run(_current_job.set, job := _Job(name))

    def end() -> None:
        # A program that never calls `sync_to_async` must not get its thread.
        if job.has_called:
            shared.end(job)
        else:
            job.has_ended = True

    return end


def mark_hung_call() -> None:
    """Let `raft worker` exit although a call hangs."""
    if (shared := _shared_thread()) is not None:
        shared.mark_hung_call()
