"""The state machine of a `Coordinated` class: the class and the coordination machine on one log.

Coordination is enabled while the active schema has the timers' tables, and always runs at version
2. Its slices then follow those of the class in a snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from attrs import asdict
from twisted.logger import Logger
from zope.interface import implementer

from raft import interfaces
from raft.codec import DEPTH_LIMIT
from raft.codec.canonical import canonical_encoder
from raft.errors import BadConfiguration, CommandError, NodeFailed
from raft.interfaces import Context, Value
from raft.internal_interfaces import ITimerMachine
from raft.machines.coordination import checks
from raft.machines.slices import one_by_one
from raft.objects.coordination import (
    VERBS,
    BothViews,
    ClassCoordination,
    checked_name,
    checked_seconds,
    is_for_coordination,
)
from raft.objects.frozen.machine import ObjectMachine, named_call
from raft.objects.frozen.plan import Operation, StateField
from raft.objects.frozen.schema import Schema
from raft.objects.frozen.timer_arguments import TimerArguments
from raft.objects.frozen.values import BadValue, plain_of, safe_detail
from raft.objects.methods import Method
from raft.objects.timer_batches import TimerBatches
from raft.objects.timers import CANCEL, LIST, RESUME, TIMER, TimerFields, Timers
from raft.replica.error_facts import class_name, is_local_fault, reason_of
from raft.replica.outcomes import OWN_FILES, where

_log = Logger()

RESERVED: Final = frozenset({"cancel_timer", "enqueue", "limits", "start_timer", "usage"})

_canonical: Final = canonical_encoder(None)


@implementer(
    ITimerMachine,
    interfaces.IPreparingStateMachine,
    interfaces.IQueueingStateMachine,
    interfaces.ITimedStateMachine,
)
class CoordinatedMachine(ObjectMachine):
    """Runs one `Coordinated` object.

    Attributes:
        coordination: the locks, keys and queues.
        is_coordinated: whether the schema in force is that of a `Coordinated` class.
        timers: the timers of the class.
    """

    def __init__(self, instance: Any) -> None:
        """Take over `instance`; raise `BadConfiguration` if its class cannot be replicated."""
        self.coordination = ClassCoordination()
        self._operations: list[Any] = []
        self._last_time = 0.0
        self.record_exception: Callable[[int, BaseException], None] = lambda *_: None
        self._role_of_call: Callable[[Any], str] = lambda _: "writer"
        super().__init__(instance)
        self.timers = Timers(instance)
        self._clock: Callable[[], float] = float
        self._batches = TimerBatches(self.timers)
        self._operations_of: dict[tuple[int, bool], list[Operation]] = {}
        for operation in sorted(self.plan.operations.values(), key=attrgetter("stored_name")):
            key = id(operation.function), operation.is_command
            self._operations_of.setdefault(key, []).append(operation)
        members: list[Operation | StateField] = [*self.plan.operations.values(), *self.plan.fields]
        for each in members:
            if each.name in RESERVED:
                raise BadConfiguration(
                    f"{self.plan.name}.{each.name}: a Coordinated class needs this name itself; "
                    "choose another one"
                )
            if isinstance(each, Operation) and each.stored_name in RESERVED & VERBS:
                raise BadConfiguration(
                    f"{self.plan.name}.{each.name}: a Coordinated class needs its first name, "
                    f"{each.stored_name}, itself; add a method with another name, and remove this "
                    "one before the class becomes Coordinated"
                )

    @classmethod
    def serving(cls, instance: Any) -> CoordinatedMachine:
        """Give `instance` its hidden fields, and return a new machine that runs it."""
        for name, value in asdict(TimerFields(), recurse=False).items():
            object.__setattr__(instance, name, value)
        object.__setattr__(instance, "_machine", machine := cls(instance))
        return machine

    def __deepcopy__(self, memo: dict[int, Any]) -> ObjectMachine | None:
        # A copy of the object must not start the original's timers.
        return None if self.is_coordinated else super().__deepcopy__(memo)

    def _use_role_hook(self, role_of: Callable[[Any], str]) -> None:
        self._role_of_call = role_of

    def _activate_schema(self, active: Schema) -> None:
        super()._activate_schema(active)
        self.is_coordinated = "_raft_timers" in active.state
        self._timer_arguments = {
            name: TimerArguments(each.operation, each.arguments, each.strict)
            for name, each in self._commands.items()
            if self.is_coordinated
        }

    @property
    def _has_coordination(self) -> bool:
        """Whether every member has it. Before the first schema, some may run a `Replicated`."""
        return bool(self.active_schema) and self.is_coordinated

    def switch_to(self, schema: bytes, context: Context | None) -> None:
        """See `IClassMachine`."""
        was_coordinated = self._has_coordination
        # Only a restore or a recovery gives a cluster without a schema a history.
        is_new_cluster = not (self.active_schema or self.changes.history)
        super().switch_to(schema, context)
        begins = self.is_coordinated and not (was_coordinated or is_new_cluster)
        if begins and context is not None:
            # Fencing tokens then start from the date, above those of any earlier cluster.
            self.coordination.revived(context)
            # Only a tick ends that step, and no command should be refused until the leader's.
            date = min(context.date.timestamp(), checks.LAST_DATE)
            self.coordination.apply(["tick", date], context)

    # What commands call.

    def _check_in_force(self) -> None:
        """Raise `BadValue` unless the schema in force is that of a `Coordinated` class."""
        if not self.is_coordinated:
            raise BadValue("timers and jobs are not in force yet; check self.active_version first")

    def start_timer(
        self, name: str, seconds: float, call: Any, args: tuple[Any, ...], named: Mapping[str, Any]
    ) -> None:
        """See `Coordinated.start_timer`."""
        self._check_in_force()
        operation = self._operation_of(call)
        method = self._commands.get(operation.stored_name) if operation else None
        if operation is not None and operation.is_command and method is None:
            raise BadValue(
                f"start_timer(): the command {operation.name} is retired or not in force"
            )
        if operation is None or method is None or self.context is None:
            raise BadValue(
                "start_timer() needs a command in force, such as self.expire, followed by its "
                "arguments; a partial, a lambda or a method of super() cannot be stored"
            )
        arguments = self._timer_arguments[operation.stored_name].plain(args, named)
        due = self.context.time + checked_seconds("seconds", seconds)
        self.timers.start(checked_name(name), due, [operation.stored_name, arguments])

    def cancel_timer(self, name: object) -> bool:
        """See `Coordinated.cancel_timer`."""
        if not isinstance(name, str):
            raise BadValue(f"cancel_timer(): the name is a {type(name).__name__}; give a string")
        return self.timers.cancel(str.__str__(name))

    def _operation_of(self, call: Any) -> Operation | None:
        """Return the operation if `call` is exactly what `self.name` gives, or else None."""
        method = getattr(call.func, "__self__", None) if type(call) is partial else None
        if not isinstance(method, Method) or call.keywords or len(call.args) != 1:
            return None
        if call.args[0] is not self._instance:
            return None
        # A method may have several names, of which other releases have only those in force.
        named = self._operations_of.get((id(method.function), method.is_command), ())
        in_force = [each for each in named if each.stored_name in self._commands]
        same = (each for each in in_force if each.name == method.name)
        return next(chain(same, in_force, named), None)

    def enqueue(self, queue: str, value: object, delay: float, attempts: int) -> None:
        """See `Coordinated.enqueue`."""
        self._check_in_force()
        if self.is_migrating:
            self._state.fail("a migration cannot enqueue a job; let it start a timer that does")
        options = {
            "delay": checked_seconds("delay", delay),
            "attempts": plain_of(attempts, "attempts", 1),
        }
        # As for a client's `put`, the command around the value takes one level.
        job = plain_of(value, "a job", DEPTH_LIMIT - 1)
        self._operations.append(["put", checked_name(queue), job, options])

    def begin_nested(self) -> Callable[[], None]:
        """See `ObjectMachine`."""
        count, undo_fields = len(self._operations), super().begin_nested()

        def undo() -> None:
            undo_fields()
            del self._operations[count:]

        return undo

    # Commands.

    def _is_for_coordination(self, words: Any, calls: Collection[str]) -> bool:
        return self.is_coordinated and is_for_coordination(words, calls)

    def apply(self, command: Any, context: Context) -> Value:
        """Run a command of the class, of its timers, or of coordination."""
        self._last_time, self._operations = context.time, []
        is_pair = type(command) is list and len(command) == 2
        if not (is_pair and type(command[1]) is dict and command[0] != "limits"):
            if self._is_for_coordination(command, self._commands):
                return self.coordination.apply(command, context)
            match command if self.is_coordinated else None:
                case [str(verb), str(name)] if verb in (TIMER, CANCEL, RESUME):
                    return self._apply_to_timer(verb, name, context)
                case [name, dict(given), {"if": list(conditions), "then": list(operations)}]:
                    self.coordination.check(conditions)
                    command, self._operations = [name, given], list(operations)
        method, given = named_call(command, self._commands, "command")
        return self._atomically(context, self._run_command, method, given)

    def _finish(self) -> bytes:
        """Apply the coordination operations that the command has collected, such as its jobs.

        Returns their encoding, for the digest. If coordination refuses them, this raises, and the
        whole command is undone.
        """
        if not self._operations or self.context is None:
            return b""
        operations, self._operations = self._operations, []
        self.coordination.apply(["commit", [], operations], self.context)
        return _canonical(operations)

    def _apply_to_timer(self, verb: str, name: str, context: Context) -> Value:
        if verb == CANCEL:
            return self._atomically(context, self.timers.cancel, name)
        if verb == RESUME:
            return self._atomically(context, self.timers.resume, name, context.time)
        command = self.timers.due_command(name, context.time)
        if command is None or not self.coordination.is_ready:
            return None
        is_retry, began = self.timers.is_failing(name), self._clock()
        try:
            self._atomically(context, self._fire, name, command)
        except Exception as error:
            # The same exceptions stop the node as in any other command.
            stops = is_local_fault(error) or isinstance(error, NodeFailed)
            if stops and not isinstance(error, CommandError):
                raise
            return self._timer_failed(name, command[0], error, context)
        finally:
            self._batches.record(command[0], is_retry, began, self._clock())
        return True

    def _fire(self, name: str, command: Any) -> None:
        # First, so that the command may start its own timer again.
        self.timers.cancel(name)
        self._run_command(*named_call(command, self._commands, "command"))

    def _timer_failed(self, name: str, method: str, error: Exception, context: Context) -> Value:
        """End a timer whose command raised a `Refusal`, or else schedule a retry.

        Returns the error's reason or class name, which becomes the entry's result.
        """
        self._operations = []
        reason = reason_of(error) if type(error) is CommandError else class_name(error)
        if self.is_refusal(error):
            self._atomically(context, self.timers.cancel, name)
        else:
            self._atomically(context, self.timers.failed, name, reason, context.time)
            if not isinstance(error, CommandError):
                self.record_exception(context.index, error)
            if (place := where(error, OWN_FILES)).startswith(OWN_FILES):
                # Jobs are checked against the limits after the command has returned.
                place = f"the command {method}"
            problem = f"failed with {reason}{safe_detail(error)} in {place}"
            if reason == "unknown-command":
                problem = "has a retired command; cancel it, or bring that command back"
            if self.is_new_message(f"timer {place}"):
                text = "The timer {name!r} {problem}; it is tried each minute"
                _log.warn(text, name=name, problem=problem)
        return reason

    def skipped(self, command: Value, context: Context) -> bool:
        """See `ITimerMachine`."""
        match command:
            case [str(verb), str(name)] if verb == TIMER:
                self._operations = []
                if self.is_coordinated and self.timers.due_command(name, context.time):
                    self._atomically(context, self.timers.pause, name, context.time)
                return True
        return not self._is_for_coordination(command, self._commands)

    def role_of(self, command: Any) -> str:
        """Return the role that a client with a certificate needs for `command`."""
        return self.coordination.role_in_class(command, self._role_of_call)

    def only_queues(self, command: Any) -> bool:
        """See `IQueueingStateMachine`."""
        is_routed = self._is_for_coordination(command, self._commands)
        return is_routed and self.coordination.only_queues(command)

    def revived(self, context: Context) -> None:
        """See `IRevivedStateMachine`."""
        super().revived(context)
        if self._has_coordination:
            self.coordination.revived(context)

    # Ticks.

    def wants_tick(self, time: float, date: float) -> bool:
        """See `ITimedStateMachine`."""
        return self.is_coordinated and self.coordination.wants_tick(time, date)

    def tick(self, date: float) -> Value:
        """See `ITimedStateMachine`."""
        return self.coordination.tick(date)

    def use_clock(
        self, clock: Callable[[], float], date: object = None, applied: object = None
    ) -> None:
        """See `ITimerMachine`."""
        # The timers that a start has replayed until now seemed to take no time.
        self._clock, self._batches = clock, TimerBatches(self.timers)

    def timer_commands(self, time: float, most: int) -> tuple[list[Value], float | None]:
        """See `ITimerMachine`."""
        is_ready, idle_seconds = self.coordination.is_ready, time - self._last_time
        return self._batches.commands(time, self._clock, most, is_ready, idle_seconds)

    def backup_restored(self, seconds: float, context: Context) -> None:
        """See `ITimerMachine`."""
        if self._has_coordination:
            self._operations = []
            self._atomically(context, self.timers.postpone, seconds)
            self.coordination.continue_revisions()

    def timer_counts(self) -> tuple[int, int]:
        """See `ITimerMachine`."""
        return self.timers.counts

    # Queries.

    def query(self, query: Any) -> Value:
        """Answer a query of the class, about its timers, or of coordination."""
        if self._is_for_coordination(query, self._queries):
            return self.coordination.query(query)
        match query:
            case [str(verb), bool(only_failing), limit, *after] if verb == LIST and len(after) < 2:
                last = checks.name(after[0]) if after else None
                return checks.page(limit, self.timers.listed(last, only_failing))
        return super().query(query)

    def prepare(self, query: Value, may_work: bool) -> bool:
        """See `IPreparingStateMachine`."""
        is_routed = self._is_for_coordination(query, self._queries)
        return not is_routed or self.coordination.prepare(query, may_work)

    def awaits(self, query: Value) -> Collection[str]:
        """See `IWaitingStateMachine`."""
        is_routed = self._is_for_coordination(query, self._queries)
        return self.coordination.awaits(query) if is_routed else super().awaits(query)

    def changed(self) -> Collection[str] | None:
        """See `IWaitingStateMachine`."""
        own, other = super().changed(), self.coordination.changed()
        return None if own is None or other is None else [*own, *other]

    # Snapshots.

    def snapshot(self) -> Iterator[bytes]:
        """See `IStateMachine`."""
        own = super().snapshot()
        return BothViews(own, self.coordination.snapshot()) if self.is_coordinated else own

    def restoring(self, chunks: Iterator[bytes]) -> Iterator[None]:
        """See `IGradualStateMachine`."""
        slices = one_by_one(chunks)
        yield from super().restoring(slices)
        self.timers.restored()
        # A snapshot from before the first schema may be of a class without coordination.
        if (first := next(slices, b"")) or self._has_coordination:
            yield from self.coordination.restoring(chain([first], slices))
        else:
            yield from self.coordination.restoring(ClassCoordination().snapshot())
