"""`Durable`: the base of a class whose fields a cluster keeps, as a database would."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, ParamSpec

from raft.errors import CommandError
from raft.interfaces import Context
from raft.objects.base import ClassPlan, ClusterObject
from raft.objects.durable.plan import plan_of
from raft.objects.methods import Remote
from raft.objects.timers import TimerFields

P = ParamSpec("P")


class Durable(ClusterObject):
    """The base of a class whose annotated fields are stored by a cluster.

    Only the leader runs a command, and the log holds the rows that it has changed. So a command is
    ordinary Python, and its body may change from one release to the next. Give an instance wherever
    a state machine is wanted, and call it through a proxy. Its cluster also serves all of
    `raft.coordination`.

    The class statement takes three keywords::

        class Hall(Durable, version=2, renamed={"User.email": "mail"}, retired=["old"]): ...

    - `version`: raise it for a `migration`. A release with a lower one then no longer starts.
    - `renamed`: from the present name of a field, method or class to the one that it first had.
    - `retired`: deleted fields whose data no release needs. The next migration erases it.
    """

    __slots__ = ("_raft_takeover",)
    _raft_hidden = TimerFields
    _raft_has_coordination = True

    def _adapted(self) -> Any:
        # A program that has only proxies need not import the engine.
        from raft.objects.durable.takeover import Takeover

        if self._machine is None:
            object.__setattr__(self, "_raft_takeover", Takeover(self))
        return self._raft_takeover  # type: ignore[attr-defined]

    @classmethod
    def _raft_plan(cls) -> ClassPlan:
        return plan_of(cls)

    @property
    def context(self) -> Context:
        """The log index and the cluster time of the running command."""
        if not isinstance(self, Remote) and self._machine and self._machine.context is None:
            raise CommandError("no-context", "only a command has self.context; use datetime.now()")
        return super().context

    def start_timer(
        self,
        name: str,
        seconds: float,
        call: Callable[P, object],
        /,
        *args: P.args,
        **named: P.kwargs,
    ) -> None:
        """Schedule a command of this class to take effect once, after `seconds` of cluster time.

        The timer replaces one of the same name. If the command raises a `Refusal`, the timer ends.
        After any other exception it is retried every minute.

        Args:
            name: the timer's name, at most 512 bytes.
            seconds: the delay, up to ten years. Time without a leader does not count.
            call: the command, such as `self.expire`.
            *args: its arguments.
            **named: its arguments by name.
        """
        _running(self).start_timer(name, seconds, call, args, named)

    def cancel_timer(self, name: str) -> bool:
        """Remove a timer, and return whether it existed."""
        machine = _running(self)
        return bool(machine.is_coordinated and machine.cancel_timer(name))

    def enqueue(self, queue: str, value: object, *, delay: float = 0, attempts: int = 5) -> None:
        """Put a job into a work queue, if and only if the running command succeeds.

        Args:
            queue: the name under which workers ask for it.
            value: the job, a plain value.
            delay: seconds until the job is offered.
            attempts: how often it is offered before it counts as failed.
        """
        _running(self).enqueue(queue, value, delay, attempts)

    def former(self, name: str) -> Iterator[tuple[Any, Any]]:
        """In a migration, yield the keys and the plain rows of a field whose type has changed.

        The field itself begins the migration empty. One that is no table has the one key None.
        """
        rows: Iterator[tuple[Any, Any]] = _running(self).former(name)
        return rows


def _running(instance: Durable) -> Any:
    if (machine := instance._machine) is None or machine.context is None:
        raise TypeError("this method works only in a command that a node or a test's cluster runs")
    return machine
