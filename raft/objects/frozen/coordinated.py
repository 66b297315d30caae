"""`Coordinated`: a replicated class with timers and jobs, whose cluster also serves locks."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ParamSpec

from raft.errors import BadConfiguration
from raft.objects.frozen.replicated import Replicated
from raft.objects.timers import TimerFields

if TYPE_CHECKING:
    from raft.objects.frozen.coordinated_machine import CoordinatedMachine

P = ParamSpec("P")


class Coordinated(Replicated):
    """A `Replicated` class whose cluster also serves all of `raft.coordination`.

    Its commands can start timers and put jobs into work queues. Both are committed or undone with
    the command. A proxy can make a command depend on a lock, or finish a job with it; see `using`.
    For a new class, use `Durable`.
    """

    # It is no attrs class, so a class that changes its base to this one keeps its `attrs.fields`,
    # its `__init__` and its hash. Otherwise its commands could differ on the upgraded nodes.
    __slots__ = ()
    _raft_hidden = TimerFields
    _raft_has_coordination = True

    def _adapted(self) -> CoordinatedMachine:
        # A program that has only proxies need not import the coordination machine.
        from raft.objects.frozen.coordinated_machine import CoordinatedMachine

        if not isinstance(machine := self._machine, CoordinatedMachine):
            _check_bases(type(self))
            machine = CoordinatedMachine.serving(self)
        return machine

    def start_timer(
        self,
        name: str,
        seconds: float,
        call: Callable[P, object],
        /,
        *args: P.args,
        **named: P.kwargs,
    ) -> None:
        """Schedule a command of this class to be applied after `seconds` of cluster time.

        The command is applied exactly once, and never early. The timer replaces one of the same
        name. If the command raises a `Refusal`, the timer ends. After any other exception it is
        retried every minute.

        Args:
            name: the timer's name, at most 512 bytes.
            seconds: the delay, from 0 to ten years. Time without a leader does not count.
            call: the command, such as `self.expire`.
            *args: its arguments.
            **named: its arguments by name.
        """
        _running(self).start_timer(name, seconds, call, args, named)

    def cancel_timer(self, name: str) -> bool:
        """Remove a timer, and return whether it existed."""
        machine = _running(self)
        return machine.is_coordinated and machine.cancel_timer(name)

    def enqueue(self, queue: str, value: object, *, delay: float = 0, attempts: int = 5) -> None:
        """Put a job into a work queue, if and only if the running command succeeds.

        Args:
            queue: the name under which workers ask for it.
            value: the job, a plain value that nests at most 31 levels. Workers get a date, a UUID
                or a Decimal as a string. A record is refused.
            delay: seconds until the job is offered.
            attempts: how often it is offered before it counts as failed.
        """
        _running(self).enqueue(queue, value, delay, attempts)


def _check_bases(kind: type) -> None:
    """Raise `BadConfiguration` if `Coordinated` hides a method of another base class."""
    for base in kind.__mro__[kind.__mro__.index(Coordinated) + 1 :]:
        for name in sorted({"cancel_timer", "enqueue", "start_timer"} & vars(base).keys()):
            raise BadConfiguration(
                f"{base.__name__}.{name}: a Coordinated class needs this name itself; "
                "choose another one"
            )


def _running(instance: Coordinated) -> CoordinatedMachine:
    machine: Any = instance._machine
    if machine is None or machine.context is None:
        raise TypeError("timers and jobs exist only in a command that a node or SimCluster runs")
    return machine  # type: ignore[no-any-return]
