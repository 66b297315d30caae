"""What the leader runs: the commands, timers and migrations of a class, on a copy of the state."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, NamedTuple

from attrs import define
from twisted.logger import Logger

from raft.errors import CommandError, CommandFailed
from raft.interfaces import Context
from raft.internal_interfaces import (
    CORRECTION,
    DATA,
    NO_CALL,
    MigrationFailed,
    Ran,
    RunContext,
    Write,
)
from raft.objects.coordination import VERBS, checked_name, checked_seconds, is_for_coordination
from raft.objects.durable.data import Data, change_in
from raft.objects.durable.dated_timers import REACH, DatedTimers
from raft.objects.durable.due_migrations import held_fields, holding
from raft.objects.durable.fields import bad_value
from raft.objects.durable.job_values import plain_job
from raft.objects.durable.jobs import JOB_BYTES, MOST_JOBS, Jobs
from raft.objects.durable.migrating import Migration
from raft.objects.durable.operations import Operation
from raft.objects.durable.served import Served
from raft.objects.durable.store import Store
from raft.objects.durable.timer_claims import CLAIM, TimerClaims
from raft.objects.durable.values import pack
from raft.objects.durable.values.nodes import INPUT
from raft.objects.methods import Refusal
from raft.objects.roles import by_request_name
from raft.objects.timer_batches import TimerBatches
from raft.objects.timers import CANCEL, RESUME, TIMER
from raft.replica.error_facts import class_name, encoded_error, reason_of
from raft.replica.outcomes import NOTHING, OWN_FILES, where
from raft.runtime.rate_limited_log import RateLimitedLog

_log = Logger()


class Version(NamedTuple):
    """A schema: the format of the engine, and the `version` of the class."""

    format: int
    version: int


@define
class OutsideContext:
    """The part of `Context` that a query has: this node's wall clock."""

    wall_clock: Callable[[], float] = time.time

    @property
    def date(self) -> datetime:
        """The date in UTC."""
        return datetime.fromtimestamp(self.wall_clock(), UTC)

    def __getattr__(self, name: str) -> Any:
        if name in ("index", "term", "time", "random", "uuid"):
            text = f"only a command has self.context.{name}; a query has self.context.date"
            raise CommandError("no-context", text)
        raise AttributeError(name)


class Commands:
    """Runs the code of a class; see `CommandRunner`. The base class `Durable` calls it too.

    Attributes:
        active: the schema in force.
        context: the context of the running command, or None.
        outside: what `self.context` gives outside a command.
        log_exception: gets each exception that is neither a `Refusal` nor a `CommandError`.
    """

    is_coordinated = True
    active: Version
    _due: list[Callable[[Any], None]]

    def __init__(self, served: Served, coordination: Jobs, active: Version) -> None:
        self.needs_migration = False
        self.context: Context | None = None
        self.log_exception: Callable[[BaseException], None] = lambda _: None
        self.timers = DatedTimers(served.hidden)
        self.claims = TimerClaims(self.timers, served.hidden)
        self.batches = TimerBatches(self.timers)
        self.clock: Callable[[], float] = float
        self.outside, self.data = OutsideContext(), Data(served)
        self._served, self._unit, self._coordination = served, served.unit, coordination
        self._calls = by_request_name(served.operations)
        self._methods = {each.name: each for each in served.operations}
        self._conditions: list[Any] | None = None
        self._operations: list[Any] = []
        self._migration: Migration | None = None
        self._applied = served.unit.store
        self._run: RunContext
        self._lines = RateLimitedLog(_log, lambda: self.clock())
        self.switch_to(active)

    # What the node calls.

    def begin(self, fork: Store, context: RunContext) -> None:
        """See `CommandRunner`."""
        self._applied, self.context, self._run = self._unit.store, context, context
        self._served.show(fork)

    def end(self) -> None:
        """See `CommandRunner`."""
        self.context = self._unit.rows = None
        self._served.show(self._applied)

    def record_types(self) -> list[Write]:
        """See `CommandRunner`."""
        return self._served.evolution.record(self._unit.store)

    def is_for_all(self, words: Any) -> bool:
        """See `CommandRunner`."""
        return is_for_coordination(words, self._calls)

    def name_of(self, words: Any) -> str | None:
        """See `CommandRunner`."""
        if type(words) is not list or not words or type(verb := words[0]) is not str:
            return TIMER
        if verb in VERBS and self.is_for_all(words):
            return None
        if verb in self._calls:
            return verb
        if verb == DATA:
            return CORRECTION if self.change_in(words) else DATA
        if verb != TIMER or not self.timers.due_command(name := words[-1], self._run.time):
            return TIMER
        return "" if self.claims.was_interrupted(name) else self.timers.command_name(name)

    def change_in(self, words: Any) -> str:
        """See `CommandRunner`."""
        return change_in(words[1:])

    def run(self, words: Any) -> Ran:
        """See `CommandRunner`."""
        self._conditions, self._operations = None, []
        try:
            if type(words) is list and len(words) == 2 and type(words[1]) is dict:
                return self._atomically(self.operation(words[0], True), words[1])
            return self._run_other(words)
        except BaseException as error:
            found = self._error_for(error)
            self.needs_migration = (
                bool(self._due) and getattr(found, "reason", "") == "stored-types"
            )
            return encoded_error(found), [], b""

    def refuse(self, words: Any, error: CommandError) -> Ran:
        """See `CommandRunner`."""
        self.needs_migration = False
        match words:
            case [verb, name] if verb == TIMER and self.timers.due_command(name, self._run.time):
                return NOTHING, self._fail_timer(name, error), b""
        return encoded_error(error), [], b""

    def _run_other(self, words: Any) -> Ran:
        match words:
            case [name]:
                return self._atomically(self.operation(name, True), {})
            case [name, dict(given), {"if": list(conditions), "then": list(operations)}]:
                self._coordination.check(conditions)
                self._conditions, self._operations = conditions, list(operations)
                return self._atomically(self.operation(name, True), given)
            case [verb, str(name)] if verb == TIMER:
                return self._fire(name)
            case [verb, str(name)] if verb == CANCEL:
                return self._own(self.timers.cancel, name)
            case [verb, str(name)] if verb == RESUME:
                return self._own(self.timers.resume, name, self._run.time)
            case [verb, [float(date), float(time)]] if verb == REACH:
                return self._own(self.timers.reach, date, time)
            case [verb, list(names)] if verb == CLAIM:
                return self._own(self.claims.claim, [*map(checked_name, names)], self._run)
            case [verb, *rest] if verb == DATA:
                direct: list[Write] = []
                outcome, writes, guard = self._own(self.data.answer, rest, self._run.time, direct)
                self._unit.store.put(direct)
                return outcome, writes + direct, guard
        raise CommandError("bad-command", NO_CALL)

    def migrate(self) -> list[Write]:
        """See `CommandRunner`."""
        served, before = self._served, self.active
        if not self._due:
            text = (
                "Version {version} has no migration; one that you add later needs a higher version"
            )
            _log.warn(text, version=served.kind._version)
        self.active = before._replace(version=served.kind._version)
        self._conditions, self._operations = None, []
        try:
            self._migration = migration = Migration(served)
            writes = migration.begin()
            for function in migration.steps(self._due):
                _, more, guard = self._own(function, served.instance)
                if guard:
                    text = "a migration cannot enqueue a job; let it start a timer that does"
                    raise CommandError("bad-command", text)
                writes += more
            return writes + migration.end()
        except BaseException as error:
            found = self._error_for(error)
            reason = found if isinstance(found, CommandError) else class_name(error)
            raise MigrationFailed(f"{reason}, in {where(error, OWN_FILES)}") from error
        finally:
            self.active, self._migration = before, None

    # Versions.

    def switch_to(self, active: Version) -> None:
        """Take the schema that is in force from now on."""
        self.active, migrations = active, self._served.plan.migrations
        self._due = [each for at, each in migrations.items() if at > active.version]
        self._held = held_fields(self._served, self._due)

    @property
    def unusable_fields(self) -> list[str]:
        """See `IOutcomeMachine`."""
        return [each.name for each in self._served.fields if each.problem or each in self._held]

    @property
    def awaits_migration(self) -> bool:
        """Whether some commands would fail only because a migration has not run."""
        return bool(self._due and self.unusable_fields)

    # Units of work.

    def operation(self, name: Any, is_command: bool) -> Operation:
        """Return the command or query that a request names, or raise `CommandError`."""
        found = self._calls.get(name) if type(name) is str else None
        if found is None or found.is_command != is_command:
            what = "command" if is_command else "query"
            raise CommandError(f"unknown-{what}", f"this release has no {what} {str(name)[:100]}")
        return found

    def _own(self, function: Callable[..., object], *arguments: object) -> Ran:
        """Run a function that is no command of the class in a unit of work."""
        return self._atomically(None, partial(function, *arguments))

    def _atomically(self, method: Operation | None, given: Any, timer: str = "") -> Ran:
        """Run `method` with its plain arguments, or else the function `given`."""
        unit, how = self._unit, self._served.timer_input if timer else INPUT
        unit.begin()
        try:
            if timer:
                # This comes first, so that the command may start its own timer again.
                self.timers.cancel(timer)
            if method is None:
                result = given()
            elif not self._held:
                result = method.invoke(self._served.instance, given, how)
            else:
                with holding(self._held):
                    result = method.invoke(self._served.instance, given, how)
            changed = unit.changes()
            if method is None:
                outcome = "", pack(result)
            else:
                outcome = "", method.encoded_result(result, changed)
            guard = self._guard() if self._operations or self._conditions is not None else b""
        except BaseException:
            unit.roll_back()
            raise
        return NOTHING if result is None else outcome, unit.commit(changed), guard

    def _guard(self) -> bytes:
        """Return the conditions and jobs of a command, or raise if they would be refused now."""
        guard = pack([self._conditions, self._operations])
        if len(guard) > JOB_BYTES or len(self._operations) > MOST_JOBS:
            raise CommandError(
                "too-large",
                f"one command can put {MOST_JOBS:,} jobs with {JOB_BYTES >> 20} MiB in all; let it "
                "put a part, and start a timer for the rest",
            )
        if self._operations:
            self._coordination.try_out(self._operations, self._run.entry, self._run.time)
        return guard

    def typed_error(self, error: BaseException) -> CommandError | None:
        """Return the error that carries a refusal to the caller, or None for any other."""
        if isinstance(error, Refusal):
            try:
                return self._served.plan.error_for(error)
            except Exception as cause:
                return bad_value(class_name(error), cause)
        if not isinstance(error, CommandError):
            return None
        if self._due and self._migration is None and error.reason == "stored-types":
            names = ", ".join(self.unusable_fields)
            text = f"the migration of {names} has not run; `raft status` says what it waits for"
            return CommandError(error.reason, text)
        return error

    def _error_for(self, error: BaseException) -> CommandError | CommandFailed:
        if isinstance(error, KeyboardInterrupt) and _signal_raises():
            raise error
        if (found := self.typed_error(error)) is not None:
            return found
        self.log_exception(error)
        return CommandFailed(class_name(error))

    def _fire(self, name: str) -> Ran:
        timers, now, began = self.timers, self._run.time, self.clock()
        if (command := timers.due_command(name, now)) is None or not self._coordination.is_ready:
            return NOTHING, [], b""
        is_retry = timers.is_failing(name)
        try:
            _, writes, guard = self._atomically(self.operation(command[0], True), command[1], name)
        except BaseException as error:
            writes, guard = self._fail_timer(name, error), b""
        self.batches.record(command[0], is_retry, began, self.clock())
        return NOTHING, writes, guard

    def _fail_timer(self, name: str, error: BaseException) -> list[Write]:
        """End a timer after a `Refusal`, or else plan its retry."""
        self._conditions, self._operations = None, []
        if isinstance(error, Refusal):
            return self._own(self.timers.cancel, name)[1]
        found = self._error_for(error)
        reason = reason_of(found) if isinstance(found, CommandError) else class_name(error)
        text = "The timer {name!r} has failed with {problem}; it is tried each minute"
        problem = f"{reason} ({found.detail})" if isinstance(found, CommandError) else reason
        self._lines.warn(text, self.timers.command_name(name), name=name, problem=problem)
        return self._own(self.timers.failed, name, reason, self._run.time)[1]

    # What a command calls.

    def begin_nested(self, arguments: Iterable[object] = ()) -> Callable[[], None]:
        """Begin a command within another one; return a function that undoes it if it raises."""
        count, undo_rows = len(self._operations), self._unit.savepoint(arguments)

        def undo() -> None:
            undo_rows()
            del self._operations[count:]

        return undo

    def start_timer(
        self, name: str, when: Any, call: Any, args: Any, named: Mapping[str, Any]
    ) -> None:
        """See `Durable.start_timer`."""
        method = getattr(getattr(call, "func", None), "__self__", None)
        operation = self._methods.get(getattr(method, "name", ""))
        is_plain = getattr(call, "args", ()) == (self._served.instance,) and not call.keywords
        if operation is None or not operation.is_command or not is_plain:
            raise TypeError(
                "start_timer() needs a command, such as self.expire, followed by its arguments; a "
                "partial, a lambda or a method without @command cannot be stored"
            )
        command = [operation.stored_name, operation.plain(args, named)]
        if isinstance(when, datetime):
            if when.utcoffset() is None:
                raise ValueError("start_timer() needs a datetime with a time zone, such as UTC")
            self.timers.start_at(checked_name(name), when.timestamp(), command)
        else:
            self.timers.start(checked_name(name), self._run.time + _seconds("when", when), command)

    def cancel_timer(self, name: str) -> bool:
        """See `Durable.cancel_timer`."""
        return self.timers.cancel(checked_name(name))

    def enqueue(self, queue: str, value: object, delay: Any, attempts: int) -> None:
        """See `Durable.enqueue`."""
        try:
            job = plain_job(value)
        except Exception as error:
            raise bad_value("the job", error) from None
        options = {"delay": _seconds("delay", delay), "attempts": attempts}
        self._operations.append(["put", queue := checked_name(queue), job, options])
        if queue not in (names := self._served.hidden._raft_queues):
            names[queue] = None

    def former(self, name: str) -> Iterator[tuple[Any, Any]]:
        """See `Durable.former`."""
        if self._migration is None:
            raise TypeError("self.former() works only in a migration")
        return self._migration.former(name)


def _seconds(name: str, delay: Any) -> float:
    """Return the checked length of a delay. One that has already passed is 0."""
    if isinstance(delay, timedelta):
        delay = delay.total_seconds()
    if type(delay) not in (int, float):
        raise TypeError(f"{name} is a {type(delay).__name__}; give seconds or a timedelta")
    return checked_seconds(name, max(delay, 0))


def _signal_raises() -> bool:
    """Return whether Ctrl-C raises KeyboardInterrupt. It does not in a node's own process."""
    return signal.getsignal(signal.SIGINT) is signal.default_int_handler
