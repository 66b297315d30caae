"""What the leader runs: the commands, timers and migrations of a class, on a copy of the state."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from attrs import define
from twisted.logger import Logger

from raft.errors import BadCommand, CommandError, CommandFailed, cause_of
from raft.interfaces import Context
from raft.internal_interfaces import (
    CORRECTION,
    DATA,
    NO_CALL,
    Migrated,
    Ran,
    RunContext,
    Write,
)
from raft.isolation.calls import TOO_LONG, Call, CallAborted
from raft.isolation.placement import UNKNOWN_DEADLINE
from raft.isolation.watch import limit_factor_after, pause_after
from raft.objects.coordination import VERBS, checked_name, checked_seconds, is_for_coordination
from raft.objects.durable.data import Data, change_in
from raft.objects.durable.dated_timers import REACH, DatedTimers
from raft.objects.durable.due_migrations import Holding, held_fields, unfilled_tables
from raft.objects.durable.fields import bad_value
from raft.objects.durable.job_classes import JobClasses
from raft.objects.durable.job_values import plain_job
from raft.objects.durable.jobs import JOB_BYTES, JOB_OVERHEAD_BYTES, MOST_JOBS, Jobs
from raft.objects.durable.migrating import Migration
from raft.objects.durable.operations import Operation
from raft.objects.durable.quota import Quota
from raft.objects.durable.served import Served
from raft.objects.durable.store import Store, size_of
from raft.objects.durable.timer_claims import CLAIM, INTERRUPTED, TimerClaims
from raft.objects.durable.unit import Changed, Unit
from raft.objects.durable.values import pack
from raft.objects.durable.values.nodes import MACHINE_VERSION
from raft.objects.methods import Refusal
from raft.objects.roles import by_request_name
from raft.objects.timer_batches import TimerBatches
from raft.objects.timers import CANCEL, RESUME, RETRY_SECONDS, TIMER
from raft.replica.error_facts import class_name, encoded_error, reason_of
from raft.replica.outcomes import NOTHING, Result
from raft.runtime.rate_limited_log import RateLimitedLog

_log = Logger()

PAUSE_FACTOR: Final = 2
"""After an interrupted timer, the others of its command wait for this many times its run."""

T = TypeVar("T")
Done = tuple[Result, list[Changed]]
"""The outcome and the changed rows of a unit of work."""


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

    def __init__(self, served: Served, coordination: Jobs, quota: Quota, active: Version) -> None:
        self.module: str = served.kind.__module__
        self.deadline = UNKNOWN_DEADLINE
        self._quota = quota
        self._has_noted_release = False
        self._ends_batch = False
        self._paused_until: dict[str, float] = {}
        self._pause_step = 0.0
        self.needs_migration = False
        self.context: Context | None = None
        self.log_exception: Callable[[BaseException], None] = lambda _: None
        self.timers = DatedTimers(served.hidden)
        self.job_classes = JobClasses(served.hidden._raft_job_classes, served.kind)
        self.claims = TimerClaims(self.timers, served.hidden)
        self.batches = TimerBatches(self.timers)
        self.clock: Callable[[], float] = float
        self.outside, self.data = OutsideContext(), Data(served)
        self.served, self._unit, self._coordination = served, served.unit, coordination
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
        self.served.show(fork)

    def end(self) -> None:
        """See `CommandRunner`."""
        self.context = self._unit.rows = None
        self.deadline = UNKNOWN_DEADLINE
        self.served.show(self._applied)

    def record_types(self) -> list[Write]:
        """See `CommandRunner`."""
        fork = self._unit.store
        writes = self.served.evolution.record(fork) + self._quota.record_inherited(fork)
        fork.size_bytes += self._applied.growth_by(writes)
        if not self._has_noted_release:
            self._conditions, self._operations = None, []
            noted = self._own(self.job_classes.note_release)[1]
            self._has_noted_release = not noted
            writes += noted
        return writes

    def is_for_all(self, words: Any) -> bool:
        """See `CommandRunner`."""
        if not is_for_coordination(words, self._calls):
            return False
        # Only the leader knows the quota, so it refuses such a job as it would a call.
        return words[0] != "put" or not self._quota.is_reached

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
                return self._command(words[0], words[1])
            return self._run_other(words)
        except CallAborted:
            raise
        except BaseException as error:
            found = self.error_for(error)
            self.needs_migration = (
                bool(self._due) and getattr(found, "reason", "") == "stored-types"
            )
            return encoded_error(found), [], b""

    def refuse(self, words: Any, error: CommandError | CallAborted) -> Ran:
        """See `CommandRunner`."""
        self.needs_migration = False
        match words:
            case [verb, name] if verb == TIMER and self.timers.due_command(name, self._run.time):
                return NOTHING, [] if self._ends_batch else self._fail_timer(name, error), b""
        return encoded_error(self.error_for(error)), [], b""

    def _run_other(self, words: Any) -> Ran:
        match words:
            case [name]:
                return self._command(name, {})
            case [name, dict(given), {"if": list(conditions), "then": list(operations)} as terms]:
                if conditions or operations:
                    self._coordination.check(conditions)
                    self._conditions, self._operations = conditions, list(operations)
                return self._command(name, given, has_marks="marks" in terms)
            case [verb, str(name)] if verb == TIMER:
                return self._fire(name)
            case [verb, str(name)] if verb == CANCEL:
                return self._own(self.timers.cancel, name)
            case [verb, str(name)] if verb == RESUME:
                return self._own(self.timers.resume, name, self._run.time)
            case [verb, [float(date), float(time)]] if verb == REACH:
                return self._own(self.timers.reach, date, time)
            case [verb, list(names)] if verb == CLAIM:
                self._ends_batch = False
                return self._own(self.claims.claim, [*map(checked_name, names)], self._run)
            case ["put", str(), *_]:
                raise self._quota.refusal()
            case [verb, *rest] if verb == DATA:
                return self._run_data(rest)
        raise CommandError("bad-command", NO_CALL)

    def answer(self, call: Call, query: Operation, given: object) -> Any:
        """Run a query, and return its plain result."""
        try:
            if not self._held:
                return self.served.answer(call, query, given)
            unfit = [each for each in self._held if each.problem]
            with Holding(unfit + unfilled_tables(self._held, self._unit.store)):
                return self.served.answer(call, query, given)
        except Exception as error:
            if (found := self.typed_error(error)) is None:
                raise
            raise found from None

    def for_copy(self, store: Store, unit: Unit | None = None) -> Commands:
        """Return a runner of the same object on `store`, for a long query or a migration."""
        served = self.served.copy_with(unit or Unit(store))
        other = Commands(served, self._coordination, self._quota, self.active)
        other.outside = self.outside
        other.log_exception = self.log_exception
        served.binding.machine = other
        return other

    def migrate(self, migration: Migration, call: Call) -> Migrated:
        """Run the due migrations. Only a copy may do so, and only once."""
        version, due = self.served.kind._version, self._due
        if not due:
            text = (
                "Version {version} has no migration; one that you add later needs a higher version"
            )
            _log.warn(text, version=version)
        self.switch_to(self.active._replace(version=version))
        self._migration = migration
        try:
            writes = migration.begin()
            own_count = len(writes)
            for function in migration.steps(due):
                call.name = getattr(function, "__name__", call.name)
                work = partial(function, self.served.instance)
                writes += self._atomically(self._run_function, work, call)[1]
            writes += migration.end(has_written=len(writes) > own_count)
            for _ in self._unit.store.measuring():
                pass
            written_bytes = sum(size_of(key, row) for _, key, row in writes)
            state_bytes = self._unit.store.size_bytes + self._coordination.size_bytes
            return Migrated(writes, migration.row_counts(), written_bytes, state_bytes)
        finally:
            self._migration = None

    # Versions.

    def switch_to(self, active: Version) -> None:
        """Take the schema that is in force from now on."""
        self.active, migrations = active, self.served.plan.migrations
        self._due = [each for at, each in migrations.items() if at > active.version]
        self._held = held_fields(self.served, self._due)

    @property
    def unusable_fields(self) -> list[str]:
        """See `IOutcomeMachine`."""
        return [each.name for each in self.served.fields if each.problem or each in self._held]

    @property
    def awaits_migration(self) -> bool:
        """Whether some commands would fail only because a migration has not run."""
        return bool(self._due and self.unusable_fields)

    # Units of work.

    def operation(self, name: Any, is_command: bool, has_marks: bool = False) -> Operation:
        """Return the command or query that a request names, or raise `CommandError`."""
        found = self._calls.get(name) if type(name) is str else None
        if found is None or found.is_command != is_command:
            what = "command" if is_command else "query"
            raise CommandError(f"unknown-{what}", f"this release has no {what} {str(name)[:100]}")
        return found.marked if has_marks else found

    def _own(self, function: Callable[..., object], *arguments: object) -> Ran:
        """Run a function that is no command of the class in a unit of work."""
        return self._atomically(self._run_function, partial(function, *arguments))

    def _command(
        self, name: object, given: object, timer: str = "", has_marks: bool = False
    ) -> Ran:
        method = self.operation(name, True, has_marks)
        if timer:
            limit_factor = limit_factor_after(self._interrupts_of(timer))
            call = Call(method.name, "timer", self.module, limit_factor=limit_factor)
        else:
            call = Call(method.name, "command", self.module, self.deadline)
        return self._atomically(self._run_method, (method, given, timer), call)

    def _atomically(self, work: Callable[[T], Done], argument: T, call: Call | None = None) -> Ran:
        """Call `work` in a unit of work. Only as a `call` can it be interrupted."""
        unit = self._unit
        unit.begin()
        try:
            if call is None:
                outcome, changed = work(argument)
            elif not self._held:
                outcome, changed = unit.run(call, work, argument)
            else:
                with Holding(self._held):
                    outcome, changed = unit.run(call, work, argument)
            guard = self._guard() if self._operations or self._conditions is not None else b""
            growth_bytes = unit.growth_bytes + (self._job_bytes(guard) if guard else 0)
            if growth_bytes > 0 and call is not None and call.kind != "migration":
                self._quota.check(unit.store, growth_bytes, changed)
        except CallAborted as aborted:
            self._operations = []
            unit.abandon()
            if aborted.__cause__ is not None:
                self.log_exception(aborted.__cause__)
            raise
        except BaseException:
            unit.roll_back()
            raise
        return outcome, unit.commit(changed), guard

    def _run_method(self, request: tuple[Operation, object, str]) -> Done:
        method, given, timer = request
        if timer:
            # This comes first, so that the command may start its own timer again.
            self.timers.cancel(timer)
        how = self.served.timer_input if timer else self.served.call_input
        result = method.invoke(self.served.instance, given, how)
        self._unit.call.has_returned = True
        changed = self._unit.changes()
        content = method.encoded_result(result, changed)
        return NOTHING if result is None else ("", content), changed

    def _run_function(self, function: Callable[[], object]) -> Done:
        result = function()
        return NOTHING if result is None else ("", pack(result)), self._unit.changes()

    def _run_data(self, words: list[object]) -> Ran:
        """Carry out a request of `raft data`. An import stores its rows without the unit."""
        unit = self._unit
        direct: list[Write] = []

        def work(time: float) -> Done:
            done = self._run_function(partial(self.data.answer, words, time, direct))
            unit.growth_bytes += unit.store.growth_by(direct)
            self._quota.check(unit.store, unit.growth_bytes, done[1])
            return done

        outcome, writes, guard = self._atomically(work, self._run.time)
        unit.store.put(direct)
        return outcome, writes + direct, guard

    def _job_bytes(self, guard: bytes) -> int:
        """Return about by how much the jobs that a command puts and finishes enlarge the state."""
        verbs = [each[0] for each in self._operations]
        count = verbs.count("put")
        return (count and len(guard)) + JOB_OVERHEAD_BYTES * (count - verbs.count("done"))

    def _guard(self) -> bytes:
        """Return the conditions and jobs of a command, or raise if they would be refused now."""
        if self._migration is not None:
            text = "a migration cannot enqueue a job; let it start a timer that does"
            raise CommandError("bad-command", text)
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
                return self.served.plan.error_for(error)
            except Exception as cause:
                return bad_value(class_name(error), cause)
        if not isinstance(error, CommandError):
            return None
        if self._due and error.reason == "stored-types":
            names = ", ".join(self.unusable_fields)
            text = f"the migration of {names} has not run; `raft status` says what it waits for"
            return CommandError(error.reason, text)
        return error

    def error_for(self, error: BaseException) -> CommandError | CommandFailed:
        """Return what a caller gets for an exception, and log an unexpected one."""
        if isinstance(error, CallAborted):
            return error.error
        if isinstance(error, KeyboardInterrupt) and _signal_raises():
            raise error
        if (found := self.typed_error(error)) is not None:
            return found
        self.log_exception(error)
        return CommandFailed(class_name(error))

    def _fire(self, name: str) -> Ran:
        timers, now, began = self.timers, self._run.time, self.clock()
        command = timers.due_command(name, now)
        if command is None or not self._coordination.is_ready or self._ends_batch:
            return NOTHING, [], b""
        is_retry = timers.is_failing(name)
        if not is_retry and now < (due := self._paused_until.get(command[0], now)):
            # The timers of other commands go first. The step keeps these in their order.
            self._pause_step += 1e-5
            return self._own(timers.start, name, due + self._pause_step, command)
        try:
            _, writes, guard = self._command(command[0], command[1], name)
        except CallAborted:
            if is_retry:
                self.batches.record(command[0], is_retry, began, self.clock())
            raise
        except BaseException as error:
            writes, guard = self._fail_timer(name, error), b""
        self.batches.record(command[0], is_retry, began, self.clock())
        return NOTHING, writes, guard

    def _interrupts_of(self, timer: str) -> int:
        count, last = self.timers.failures(timer)
        return count if last in (TOO_LONG, INTERRUPTED) else 0

    def _fail_timer(self, name: str, error: BaseException) -> list[Write]:
        """End a timer after a `Refusal`, or else plan its retry."""
        self._conditions, self._operations = None, []
        if isinstance(error, Refusal):
            return self._own(self.timers.cancel, name)[1]
        command = self.timers.command_name(name)
        delay, retry = RETRY_SECONDS, "each minute"
        if isinstance(error, CallAborted):
            # The other timers of this batch may have the same fault, and callers have waited.
            self._ends_batch = True
            if not self.timers.is_failing(name):
                self._paused_until[command] = self._run.time + PAUSE_FACTOR * error.call.seconds
                self._pause_step = 0.0
            least = RETRY_SECONDS if error.call.lacks_memory else 0
            delay = pause_after(self._interrupts_of(name), max(error.call.seconds, least))
            retry = f"again in {delay:.0f} s"
        found = self.error_for(error)
        cause = MemoryError() if isinstance(error, CallAborted) else error
        reason = reason_of(found) if isinstance(found, CommandError) else class_name(cause)
        text = "The timer {name!r} has failed with {problem}; it is tried {retry}"
        problem = f"{reason} ({found.detail})" if isinstance(found, CommandError) else reason
        self._lines.warn(text, command, name=name, problem=problem, retry=retry)
        return self._own(self.timers.failed, name, reason, self._run.time, delay)[1]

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
        self._unit.carry_newer_fields()
        method = getattr(getattr(call, "func", None), "__self__", None)
        operation = self._methods.get(getattr(method, "name", ""))
        is_plain = getattr(call, "args", ()) == (self.served.instance,) and not call.keywords
        if operation is None or not operation.is_command or not is_plain:
            raise TypeError(
                "start_timer() needs a command, such as self.expire, followed by its arguments; a "
                "partial, a lambda or a method without @command cannot be stored"
            )
        try:
            command = [
                operation.stored_name,
                operation.plain(args, named, self._unit.machine_version),
            ]
        except BadCommand as error:
            # It raises again unless only the version in force was the obstacle.
            operation.plain(args, named, MACHINE_VERSION)
            raise CommandError("bad-value", cause_of(error)) from None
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
        self._unit.carry_newer_fields()
        try:
            job, marks = plain_job(value, machine_version=self._unit.machine_version)
        except Exception as error:
            raise bad_value("the job", error) from None
        options: dict[str, object] = {"delay": _seconds("delay", delay), "attempts": attempts}
        if marks and self._unit.machine_version > 1:
            options["marks"] = marks
        self._operations.append(["put", queue := checked_name(queue), job, options])
        if queue not in (names := self.served.hidden._raft_queues):
            names[queue] = None
        self.job_classes.note(queue, type(value))

    def former(self, name: str) -> Iterator[tuple[Any, Any]]:
        """See `Durable.former`."""
        return self.migration_for("self.former()").former(name)

    def migration_for(self, function: str) -> Migration:
        """Return the running migration, or raise TypeError for a `function` that needs one."""
        if self._migration is None:
            raise TypeError(f"{function} works only in a migration")
        return self._migration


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
