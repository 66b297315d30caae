"""`CoordinationMachine`, and the tables that map each command and query to its function.

After each command, the machine grants the locks and delivers the items that have become available.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

from zope.interface import alsoProvides, implementer

from raft import interfaces
from raft.codec.scanning import Steps
from raft.coordination.machine import (
    checks,
    cron,
    grants,
    history,
    keys,
    leases,
    locks,
    queues,
    ticking,
    timers,
    transactions,
    version_1,
    wide,
)
from raft.coordination.machine.checks import encode
from raft.coordination.machine.rows import KeyRow
from raft.coordination.machine.snapshots import TablesView, filling
from raft.coordination.machine.state import LIMITS, Queued, Tables
from raft.coordination.machine.status import queue_status
from raft.coordination.machine.wall_clock import WallClockCheck
from raft.errors import CommandError
from raft.interfaces import Context, Value
from raft.machines.encoded import normalizing
from raft.machines.json_places import with_place
from raft.machines.overlaid import POUR_KEYS

NAMED_QUEUES: Final = 100
RECENT_WORDS: Final = 3 * 128
"""The length of `Tables.recent_sets` at which it is flushed to the history."""


def set_limits(state: Tables, limits: object) -> dict[str, int]:
    """Change the limits given in a dict, and return all limits.

    A lower limit on the history takes effect at once, and all watches are woken.
    """
    given = checks.options(limits, *LIMITS)
    state.head.limits |= {name: checks.whole(name, most, 1) for name, most in given.items()}
    state.history.trim(state.head)
    state.topics.age(state.revision, state.head.limits)
    return dict(state.head.limits)


def usage(state: Tables, prefix: str | None = None, after: str | None = None) -> dict[str, object]:
    """Return a dict of the `revision`, the timers' `date`, what is `used`, and the `limits`.

    With `prefix`, `matching` counts the keys of all pages of a `scan`, which visits each of them.
    """
    head = state.head
    kept = {
        "history": head.end_change - head.first_change,
        "history_bytes": state.history.size_bytes,
    }
    counts: dict[str, object] = {"used": state.used | kept, "limits": dict(head.limits)}
    if prefix is not None:
        counts["matching"] = sum(1 for _ in keys.starting(state, prefix, after))
    return {"revision": head.revision, "date": head.date, **counts}


COMMANDS: Final = checks.Verbs(
    {
        "lease": leases.begin,
        "renew": leases.renew,
        "end": leases.end,
        "acquire": locks.acquire,
        "release": locks.release,
        "tell": locks.tell,
        "commit": transactions.commit,
        **transactions.OPERATIONS.functions,
        "take": queues.take,
        "leave": queues.leave,
        "back": queues.back,
        "extend": queues.extend,
        "retry": queues.retry,
        "drop": queues.drop,
        "schedule": timers.schedule,
        "cron": timers.cron,
        "unschedule": timers.unschedule,
        "revoke": leases.revoke,
        "limits": set_limits,
        "tick": ticking.tick,
    }
)
COMMANDS_1: Final = checks.Verbs(
    {verb: function for verb, function in COMMANDS.functions.items() if verb != "cron"}
    | {"take": version_1.take, "schedule": version_1.schedule, "tick": version_1.tick}
)
# A new verb would change which entries of a class's old log are commands of coordination.
COMMANDS_3: Final = checks.Verbs(
    {**COMMANDS.functions, "back": queues.back_with_error, "drop": queues.drop_or_purge}
)
QUERIES: Final = checks.Verbs(
    {
        "get": keys.get,
        "scan": keys.scan,
        "changes": history.changes,
        "place": locks.token_of,
        "holders": locks.holders,
        "given": queues.delivery,
        "queue": queues.counted,
        "failed": queues.failed,
        "leases": leases.listed,
        "locks": locks.listed,
        "queues": queues.listed,
        "timers": timers.listed,
        "usage": usage,
    }
)
_AWAITED: Final[dict[str, Callable[..., list[str]]]] = {
    "changes": history.awaited,
    "place": locks.awaited_place,
    "holders": locks.awaited_holders,
    "given": queues.awaited,
}
_NO_OPTIONS: Final[tuple[object, ...]] = ([{}], [None])


def _verb(words: Value) -> str:
    return words[0] if type(words) is list and words and type(words[0]) is str else ""


def _not_ready() -> CommandError:
    return CommandError("not-ready", "the cluster was just restored; try again in a second")


@implementer(
    interfaces.IGradualStateMachine,
    interfaces.IPreparingStateMachine,
    interfaces.IQueueingStateMachine,
    interfaces.IRevivedStateMachine,
    interfaces.ITimedStateMachine,
    interfaces.IVersionedStateMachine,
)
class CoordinationMachine:
    """The state machine that `raft.coordination` needs: `machine = "coordination"`."""

    machine_name = "coordination"
    version = machine_version = 4
    """Version 3 was only released within a `Durable` class."""
    _tables_class = Tables

    def __init__(self) -> None:
        self._state = self._tables_class(1)
        self._wall_clock = WallClockCheck()
        # A subclass may inspect commands or add queries, so it needs decoded values.
        if type(self) is CoordinationMachine:
            alsoProvides(self, interfaces.IEncodedStateMachine)

    @property
    def active_version(self) -> int:
        """The version in force; see `IVersionedStateMachine`."""
        return self._state.version

    @active_version.setter
    def active_version(self, version: int) -> None:
        self._state.version = version

    @property
    def _current(self) -> Tables:
        """The state. Reading this first moves the buffered `set` commands into its history."""
        history.record_sets(self._state)
        return self._state

    def _failed_jobs(self) -> dict[str, int]:
        """Return the number of failed items of the first queues that have any, for the status."""
        state, found, name = self._state, dict[str, int](), ""
        while len(found) < NAMED_QUEUES:
            if (
                first := next(state.failed_items.after(Queued(name, checks.LARGEST)), None)
            ) is None:
                break
            found[name := first.queue] = state.counts_of(first.queue).failed
        return found

    def _raft_from_json(self, request: bytes) -> bytes:
        """Return an encoded request of the JSON API, with bytes where it had to use base64."""
        return with_place(request)

    def _failing_timer_count(self) -> int:
        """Return the number of timers that have failed or can never run, for the status."""
        return self._state.failing_timer_count

    def _queue_status(self, date: float) -> dict[str, Any]:
        """Return the status keys of the queues and the limits."""
        return queue_status(self._state, date)

    def switch(self, version: int) -> None:
        """Do nothing, because every state is also valid in the later versions."""

    def apply(self, command: Value, context: Context) -> Value:
        """Apply one of `COMMANDS`. A refused command changes nothing.

        A `set` without options takes a fast path. It checks all limits before it changes anything,
        so it needs no undo log, and it leaves every refusal to the general path.
        """
        if type(command) is not list or len(command) < 3 or command[0] != "set":
            return self._apply(command, context)
        state, key = self._state, command[1]
        head, used, written = state.head, state.used, state.keys.rows.written
        has_options = len(command) > 3 and command[3:] not in _NO_OPTIONS
        if has_options or type(key) is not str or not head.is_ready:
            return self._apply(command, context)
        old = written.get(key) or state.keys.get(key)
        limits, revision, value = head.limits, context.index + head.base, encode(command[2])
        if old is None:
            created, size = revision, len(key.encode())
            is_plain = 0 < size <= checks.NAME_BYTES and used["keys"] < limits["keys"]
        else:
            created, size, is_plain = old.created, -len(old.value), not (old.lease or old.due)
        size += used["bytes"] + len(value)
        if not is_plain or size > limits["bytes"] or len(value) > limits["value_bytes"]:
            return self._apply(command, context)
        used["bytes"] = size
        if old is None:
            used["keys"] += 1
        written[key] = KeyRow(value, revision, created, 0, 0.0)
        head.revision, head.time = revision, context.time
        recent = state.recent_sets
        recent += (revision, key, value)
        if len(recent) >= RECENT_WORDS:
            history.record_sets(state)
        return revision

    def _apply(self, command: Value, context: Context) -> Value:
        if not self._state.head.is_ready and _verb(command) != "tick":
            raise _not_ready()
        commands = (COMMANDS_1, COMMANDS, COMMANDS_3)[min(self._state.version, 3) - 1]
        return self._change(commands.call, command, context)

    def _change(
        self, change: Callable[[Tables, Any], Value], words: Any, context: Context
    ) -> Value:
        """Call `change` atomically for the entry of `context`, and grant what has become free."""
        state, head = self._current, self._state.head
        state.revision, state.time = context.index + head.base, context.time
        self._note_date(context)
        try:
            result = state.atomically(change, words)
        except Exception:
            # Forget the candidates for grants. A node that restores a snapshot here would not have
            # them, and must make the same grants as this one.
            state.stirred_locks.clear()
            state.stirred_queues.clear()
            raise
        if state.stirred_locks or state.stirred_queues:
            grants.settle(state)
        if state.written:
            history.record(state)
        head.revision, head.time = state.revision, state.time
        state.undo.clear()
        return result

    def decoding(self, payload: memoryview) -> Steps[Value]:
        """See `IEncodedStateMachine`."""
        command: Value = yield from wide.opening((yield from normalizing(payload)))
        return command

    def encoded_answer(self, query: Value) -> bytes:
        """See `IEncodedStateMachine`."""
        return encode(self.query(query))

    def role_of(self, command: Value) -> str:
        """Return the role that a client with a certificate needs for `command`."""
        match command:
            case ["drop", _, dict()]:
                return "admin"
        return "admin" if _verb(command) in ("revoke", "limits", "tick") else "writer"

    def query(self, query: Value) -> Value:
        """Answer one of `QUERIES`."""
        if not self._state.head.is_ready:
            raise _not_ready()
        answer: Value = QUERIES.call(self._current, query)
        return answer

    def prepare(self, query: Value, may_work: bool) -> bool:
        """Return whether `query` can be answered at once; see `IPreparingStateMachine`.

        Only a `scan` needs preparation. If `may_work` is true, each call sorts some more keys for
        it.
        """
        rows = self._state.keys.rows
        return _verb(query) != "scan" or bool(rows.prepare(POUR_KEYS if may_work else 0))

    def awaits(self, query: Any) -> Collection[str]:
        """See `IWaitingStateMachine`."""
        awaited = _AWAITED.get(_verb(query))
        return () if awaited is None else awaited(self._current, *query[1:])

    def changed(self) -> Collection[str] | None:
        """See `IWaitingStateMachine`."""
        return self._current.topics.taken()

    def only_queues(self, command: Any) -> bool:
        """See `IQueueingStateMachine`."""
        return _verb(command) == "acquire" and locks.is_behind_others(self._state, *command[2:])

    def wants_tick(self, time: float, date: float) -> bool:
        """See `ITimedStateMachine`."""
        state, date = self._state, _possible(date)
        self._wall_clock.observe(state.head.trusted_date, time, date)
        if ticking.is_wanted(state, time):
            return True
        if not self._wall_clock.trusts(state.head.trusted_date, date):
            return False
        if state.version == 1:
            return version_1.timers_want_tick(state, time, date)
        return ticking.timers_want_tick(state, date)

    def tick(self, date: float) -> Value:
        """Return the `tick` command for the leader to append, given its wall-clock `date`.

        The command carries the dates of pending cron timers. If this node's clock is suspiciously
        far ahead, `date` is left out, so that no timer runs by it.
        """
        state, date = self._state, _possible(date)
        if not self._wall_clock.trusts(state.head.trusted_date, date):
            return ["tick", state.head.date if state.version == 1 else None]
        plans = cron.plans(state, date)
        return ["tick", date, plans] if plans else ["tick", date]

    def revived(self, context: Context) -> None:
        """Start ending all leases and watches after a restore, since their owners saw lost history.

        Commands and queries are refused with `not-ready` until ticks have completed that.
        """
        self._note_date(context)
        ticking.suspend_after_restore(self._state)

    def _note_date(self, context: Context) -> None:
        if self._state.version > 2:
            self._state.date = int(context.date.timestamp())

    def snapshot(self) -> Iterator[bytes]:
        """Return a snapshot of the current state. Only one may be open at a time."""
        return TablesView(self._current)

    def restore(self, chunks: Iterator[bytes]) -> None:
        """Replace the state. Raise ValueError if the chunks are not a complete snapshot."""
        state = self._tables_class(self.active_version)
        for _ in filling(state, chunks):
            pass
        self._state = state

    def restoring(self, chunks: Iterator[bytes]) -> Iterator[None]:
        """Restore like `restore`, but in small steps, and free the old rows first."""
        state = self._tables_class(self.active_version)
        steps = filling(state, chunks)
        next(steps)
        old, self._state = self._state, self._tables_class(self.active_version)
        yield from old.draining()
        yield from steps
        self._state = state


def _possible(date: float) -> float:
    """Clamp a date to the valid range, since leases must expire even if the clock is absurd."""
    return min(max(date, 0.0), checks.LAST_DATE)
