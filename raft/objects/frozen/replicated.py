"""`Replicated`: the base of a class whose instance is a cluster's state."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar, Self

from raft.interfaces import Context, IStateMachine
from raft.objects.changes import Change
from raft.objects.frozen.machine import ObjectMachine
from raft.objects.methods import Remote


class Replicated:
    """The base of an attrs class whose fields are replicated, and changed by its commands.

    Each field has a default, and is an immutable value or a `Table` of such values. Give an
    instance wherever a state machine is wanted, and call it through a proxy.

    Three keywords of the class statement let it change while its data stays::

        class Hall(Replicated, version=2, renamed={"reserve": "book"}, retired=["cancel"]): ...

    - `version`: raise it when the body of a command changes; see `active_version`.
    - `renamed`: from the present name of a field, method or refusal to the one that it first had.
    - `retired`: fields, commands and refusals that are no longer used. Once all nodes run that
      code, such a field loses its content, and such a command is refused.
    """

    # The hidden fields of `Coordinated` have their slots here. Only one of a class's bases may add
    # slots, and `@define` adds them to the application's own base class.
    __slots__ = (
        "__weakref__",
        "_machine",
        "_raft_agenda",
        "_raft_failing",
        "_raft_offset",
        "_raft_timers",
    )

    _machine: ObjectMachine | None
    _version: ClassVar[int] = 1
    _renamed: ClassVar[Mapping[str, str]] = {}
    _retired: ClassVar[frozenset[str]] = frozenset()
    _raft_hidden: ClassVar[type | None] = None
    """An attrs class with further fields, which txraft keeps in the object for itself."""

    def __init_subclass__(
        cls,
        *,
        version: int | None = None,
        renamed: Mapping[str, str] | None = None,
        retired: Iterable[str] | None = None,
    ) -> None:
        super().__init_subclass__()
        # attrs makes the class a second time, with its attributes and without these keywords.
        if version is not None:
            cls._version = version
        if renamed is not None:
            cls._renamed = dict(renamed)
        if retired is not None:
            cls._retired = frozenset([retired] if isinstance(retired, str) else retired)

    def __new__(cls, *_: object, **__: object) -> Self:
        """Make an object that no node serves yet."""
        made = super().__new__(cls)
        object.__setattr__(made, "_machine", None)
        return made

    def __conform__(self, interface: object) -> object:
        """Adapt the object to `IStateMachine`; raise `BadConfiguration` for a bad class."""
        return self._adapted() if interface is IStateMachine else None

    def _adapted(self) -> ObjectMachine:
        if self._machine is None:
            self._machine = ObjectMachine(self)
        return self._machine

    @property
    def context(self) -> Context:
        """The index, the time and the random values of the running command."""
        if self._machine is None or self._machine.context is None:
            # For a proxy, any other error would break `inspect` and `mock`.
            kind = AttributeError if isinstance(self, Remote) else TypeError
            raise kind("self.context exists only in a command that a node or SimCluster runs")
        return self._machine.context

    @property
    def active_version(self) -> int:
        """The `version` to behave as. It is the previous one until all nodes run the new code.

        A proxy has only the version of its own code; ask the cluster through a query.
        """
        return self._version if self._machine is None else self._machine.active.version

    def observe(self, clock: Any, callback: Callable[[Change], object]) -> Callable[[], None]:
        """Call `callback` after this node has changed the object. Return a function to unsubscribe.

        It is called in a later turn of `clock`, the reactor, once for all commands since the last
        call. Its exceptions are logged. After a restart it is also called for the replay of the
        log, so it suits caches and push notifications, but not effects that must happen exactly
        once.
        """
        return self._adapted().changes.observe(clock, callback)
