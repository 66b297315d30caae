"""Replays the log of a `Coordinated` class: the class and the coordination machine on one log.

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
from zope.interface import implementer

from raft.codec import DEPTH_LIMIT
from raft.codec.canonical import canonical_encoder
from raft.coordination.machine import checks
from raft.errors import CommandError, NodeFailed
from raft.interfaces import Context, IRevivedStateMachine, Value
from raft.machines.slices import one_by_one
from raft.objects.coordination import (
    BothViews,
    checked_name,
    checked_seconds,
    is_for_coordination,
)
from raft.objects.durable.queues.jobs import Jobs
from raft.objects.earlier.machine import ObjectMachine, named_call
from raft.objects.earlier.plan import Operation
from raft.objects.earlier.schema import Schema
from raft.objects.earlier.timer_arguments import TimerArguments
from raft.objects.earlier.values import BadValue, plain_of
from raft.objects.methods import Method
from raft.objects.timers import CANCEL, RESUME, TIMER, TimerFields, Timers
from raft.replica.error_facts import class_name, is_local_fault, reason_of

_canonical: Final = canonical_encoder(None)


@implementer(IRevivedStateMachine)
class CoordinatedMachine(ObjectMachine):
    """Runs one `Coordinated` object.

    Attributes:
        coordination: the locks, keys and queues.
        is_coordinated: whether the schema in force is that of a `Coordinated` class.
        timers: the timers of the class.
    """

    def __init__(self, instance: Any) -> None:
        """Take over `instance`, a `Durable` that no node serves, and give it the timers' fields."""
        self.coordination = Jobs()
        self._operations: list[Any] = []
        for name, value in asdict(TimerFields(), recurse=False).items():
            object.__setattr__(instance, name, value)
        super().__init__(instance)
        self.timers = Timers(instance)
        self._operations_of: dict[int, list[Operation]] = {}
        for operation in sorted(self.plan.operations.values(), key=attrgetter("stored_name")):
            self._operations_of.setdefault(id(operation.function), []).append(operation)
        object.__setattr__(instance, "_machine", self)

    def __deepcopy__(self, memo: dict[int, Any]) -> ObjectMachine | None:
        # A copy of the object must not start the original's timers.
        return None if self.is_coordinated else super().__deepcopy__(memo)

    def _activate_schema(self, active: Schema) -> None:
        super()._activate_schema(active)
        self.is_coordinated = "_raft_timers" in active.state
        self._timer_arguments = {
            name: TimerArguments(each.operation, each.arguments, each.strict)
            for name, each in self._commands.items()
            if self.is_coordinated
        }

    @property
    def has_coordination(self) -> bool:
        """Whether every member has it. Before the first schema, some may run a `Replicated`."""
        return bool(self.active_schema) and self.is_coordinated

    def switch_to(self, schema: bytes, context: Context) -> None:
        """See `ObjectMachine`."""
        was_coordinated = self.has_coordination
        # Only a restore or a recovery gives a cluster without a schema a history.
        is_new_cluster = not (self.active_schema or self.history)
        super().switch_to(schema, context)
        if self.is_coordinated and not (was_coordinated or is_new_cluster):
            self.begin_coordination(context)

    def begin_coordination(self, context: Context) -> None:
        """Let fencing tokens start from the date, above those of any earlier cluster."""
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
        """See `Durable.start_timer`."""
        self._check_in_force()
        operation = self._operation_of(call)
        method = self._commands.get(operation.stored_name) if operation else None
        if operation is not None and method is None:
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
        """See `Durable.cancel_timer`."""
        if not self.is_coordinated:
            return False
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
        named = self._operations_of.get(id(method.function), ()) if method.is_command else ()
        in_force = [each for each in named if each.stored_name in self._commands]
        same = (each for each in in_force if each.name == method.name)
        return next(chain(same, in_force, named), None)

    def enqueue(self, queue: str, value: object, delay: float, attempts: int) -> None:
        """See `Durable.enqueue`."""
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

    def savepoint(self) -> Callable[[], None]:
        """See `ObjectMachine`."""
        count, undo_fields = len(self._operations), super().savepoint()

        def undo() -> None:
            undo_fields()
            del self._operations[count:]

        return undo

    # Commands.

    def _is_for_coordination(self, words: Any, calls: Collection[str]) -> bool:
        return self.is_coordinated and is_for_coordination(words, calls)

    def apply(self, command: Any, context: Context) -> Value:
        """Run a command of the class, of its timers, or of coordination."""
        self._operations = []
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
        method, given = named_call(command, self._commands)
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
        try:
            self._atomically(context, self._fire, name, command)
        except Exception as error:
            # The same exceptions stop the node as in any other command.
            stops = is_local_fault(error) or isinstance(error, NodeFailed)
            if stops and not isinstance(error, CommandError):
                raise
            return self._timer_failed(name, error, context)
        return True

    def _fire(self, name: str, command: Any) -> None:
        # First, so that the command may start its own timer again.
        self.timers.cancel(name)
        self._run_command(*named_call(command, self._commands))

    def _timer_failed(self, name: str, error: Exception, context: Context) -> Value:
        """End a timer whose command raised a `Refusal`, or else schedule a retry.

        Returns the error's reason or class name, which becomes the entry's result.
        """
        self._operations = []
        reason = reason_of(error) if type(error) is CommandError else class_name(error)
        if self.is_refusal(error):
            self._atomically(context, self.timers.cancel, name)
        else:
            self._atomically(context, self.timers.failed, name, reason, context.time)
        return reason

    def skipped(self, command: Value, context: Context) -> bool:
        """Pause the timer whose command the log skips, if any; return False for a tick."""
        match command:
            case [str(verb), str(name)] if verb == TIMER:
                self._operations = []
                if self.is_coordinated and self.timers.due_command(name, context.time):
                    self._atomically(context, self.timers.pause, name, context.time)
                return True
        return not self._is_for_coordination(command, self._commands)

    def revived(self, context: Context) -> None:
        """See `IRevivedStateMachine`."""
        super().revived(context)
        if self.has_coordination:
            self.coordination.revived(context)

    def backup_restored(self, seconds: float, context: Context) -> None:
        """Postpone the timers of a backup whose time is `seconds` earlier."""
        if self.has_coordination:
            self._operations = []
            self._atomically(context, self.timers.postpone, seconds)
            self.coordination.continue_revisions()

    # Snapshots.

    def snapshot(self) -> Iterator[bytes]:
        """See `IStateMachine`."""
        own = super().snapshot()
        return BothViews(own, self.coordination.snapshot()) if self.is_coordinated else own

    def restore(self, chunks: Iterator[bytes]) -> None:
        """See `ObjectMachine`."""
        slices = one_by_one(chunks)
        super().restore(slices)
        self.timers.restored()
        # A snapshot from before the first schema may be of a class without coordination.
        if (first := next(slices, b"")) or self.has_coordination:
            chunks = chain([first], slices)
        else:
            chunks = Jobs().snapshot()
        # Only `restoring` keeps the replaced revision for `continue_revisions`.
        for _ in self.coordination.restoring(chunks):
            pass
