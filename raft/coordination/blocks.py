"""Bookkeeping of `with` blocks, for the Twisted, asyncio and blocking recipes alike.

Tasks and threads may share a lock object, and Python does not tell `__exit__` which `__enter__` it
belongs to. But a `with` statement looks `__exit__` up before it calls `__enter__`, and keeps it
until the block ends. So `block_exit` makes a new callable at each look-up, with a `Block` that the
following `__enter__` fills. This also holds if a generator goes on in another thread. If the
callable is dropped before it has run, as a KeyboardInterrupt can cause, the block is abandoned.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Coroutine
from contextvars import ContextVar, Token
from enum import Enum, auto
from functools import partial, update_wrapper
from types import CoroutineType, TracebackType
from typing import Any, Final, Protocol, TypeVar, cast

from attrs import Factory, define, frozen

from raft.errors import AlreadyHeld, RaftError

M = TypeVar("M")
R = TypeVar("R")

ErrorType = type[BaseException] | None

GRACE_SECONDS: Final = 0.5
"""How long a block that ends with an exception waits for its release, which then goes on alone."""


class Held(Protocol):
    """What is known here of a hold."""

    @property
    def is_released(self) -> bool:
        """Whether it was released."""


@define(eq=False)
class Owner:
    """A thread, greenlet, task or Twisted coroutine, with the blocks that it has entered."""

    blocks: list[Block] = Factory(list)
    token: Token[Owner] | None = None


_owner: Final[ContextVar[Owner]] = ContextVar("raft lock owner")
_looked_up: Final = threading.local()


def current_owner() -> Owner:
    """Return the owner of the running context. A task does not inherit that of its parent."""
    owner = _owner.get(None)
    try:
        if owner is not None and owner.token is not None:
            # Only the context that made a token can use it.
            _owner.reset(owner.token)
    except (ValueError, RuntimeError):
        owner = None
    owner = owner or Owner()
    owner.token = _owner.set(owner)
    return owner


class Conflict(Enum):
    """What the locks that a caller holds mean for its next request."""

    NONE = auto()
    IF_QUEUED = auto()
    """A second read lock: a writer that waits in between would wait for the first one."""
    CERTAIN = auto()


@frozen
class Claim:
    """A share of a lock. `scope` is the `Coordination` through which it is asked for."""

    scope: object
    name: str
    share: int = 1
    size: int = 1
    kind: str = "lock"

    def conflict(self, owner: Owner) -> Conflict:
        """Tell whether `owner` would wait for itself."""
        shares = sum(
            block.claim.share
            for block in owner.blocks
            if block.holds and block.claim and block.claim.names_same_lock(self)
        )
        if shares and (shares + self.share > self.size or self.kind == "barrier"):
            return Conflict.CERTAIN
        return Conflict.IF_QUEUED if shares and self.kind == "read" else Conflict.NONE

    def names_same_lock(self, other: Claim) -> bool:
        """Tell whether both are shares of one lock."""
        return self.scope is other.scope and self.name == other.name


class Block:
    """One run of a `with` statement.

    Attributes:
        abandon: gives back what the block took, if its end is interrupted. It must not block.
    """

    __slots__ = ("abandon", "claim", "hold", "is_open", "is_paired", "owner")

    def __init__(self, is_paired: bool = False) -> None:
        self.is_paired = is_paired
        self.is_open = False
        self.abandon: Callable[[], object] | None = None
        self.claim: Claim | None = None
        self.hold: Any = None
        self.owner: Owner | None = None

    @property
    def holds(self) -> bool:
        """Whether its lock is held, and the block has not ended."""
        return self.is_open and self.hold is not None and not self.hold.is_released

    def own(self, claim: Claim, hold: Held, owner: Owner) -> None:
        """Count `hold` as the owner's until the block ends."""
        self.claim, self.hold, self.owner, self.is_open = claim, hold, owner, True
        owner.blocks = [*(each for each in owner.blocks if each.holds), self]

    def _dropped(self, _: object) -> None:
        self.is_open = False
        if self.abandon is not None:
            self.abandon()


def entering(manager: object) -> Block:
    """Return the block that `manager` is about to enter; call it first in `__enter__`."""
    found, _looked_up.exit = getattr(_looked_up, "exit", None), None
    exit = None if found is None else found()
    if exit is not None and exit.args[1] is manager:
        block: Block = exit.args[2]
        return block
    return Block()


def awaitable(work: Coroutine[Any, Any, R]) -> CoroutineType[Any, Any, R]:
    """Return `work` with the type that pyright demands of an asynchronous context manager."""
    return cast("CoroutineType[Any, Any, R]", work)


def block_exit(
    function: Callable[[M, Block, ErrorType], R],
) -> Callable[[M, ErrorType, BaseException | None, TracebackType | None], R]:
    """Make `__exit__` or `__aexit__` of a method that takes the block and the error's type.

    If the caller is no `with` statement, such as `contextlib.ExitStack`, the block is an empty one.
    """
    return cast("Any", _BlockExit(function))  # type: ignore[no-any-return]


class _BlockExit:
    def __init__(self, function: Callable[[Any, Block, ErrorType], Any]) -> None:
        def unpaired(manager: object, kind: ErrorType, *_: object) -> Any:
            return function(manager, Block(), kind)

        self._function = function
        self._unpaired = update_wrapper(unpaired, function)

    def __get__(self, manager: object, _: object = None) -> Callable[..., Any]:
        if manager is None:
            return self._unpaired
        block = Block(is_paired=True)
        # Only the callable refers to its watch. So the garbage collector, which closes a suspended
        # generator in good order, does not abandon the block before that.
        watch: list[object] = []
        exit = partial(_exit, self._function, manager, block, watch)
        watch.append(weakref.ref(exit, block._dropped))
        _looked_up.exit = weakref.ref(exit)
        return exit


def _exit(
    function: Callable[[Any, Block, ErrorType], Any],
    manager: object,
    block: Block,
    watch: list[object],
    kind: ErrorType,
    *_: object,
) -> Any:
    _looked_up.exit = None
    try:
        result = function(manager, block, kind)
    except RaftError:
        watch.clear()
        raise
    block.is_open = False
    watch.clear()
    return result


@define(eq=False)
class LockUsers:
    """The blocks that are open on one lock object, and its last hold outside a block."""

    claim: Claim
    _open: dict[Block, None] = Factory(dict)
    _acquired: tuple[Owner, Held] | None = None

    def conflict(self, owner: Owner) -> Conflict:
        """Tell whether `owner` would wait for itself.

        Raises:
            AlreadyHeld: it has called `acquire` on this exclusive lock, and not released that hold.
        """
        acquired = self._acquired
        if acquired is not None and acquired[0] is owner and not acquired[1].is_released:
            raise AlreadyHeld(self.claim.name)
        return self.claim.conflict(owner)

    def acquired(self, hold: Held | None, owner: Owner) -> None:
        """Record the result of `acquire`. The caller may pass that hold on to another owner."""
        if hold is not None and self.claim.share == self.claim.size:
            self._acquired = owner, hold

    def entered(self, block: Block, hold: Held, owner: Owner) -> None:
        """Record the hold of a block."""
        block.own(self.claim, hold, owner)
        self._open[block] = None

    def left(self, block: Block) -> Any:
        """End a block; return its hold, or None if no block is open."""
        if block.hold is None:
            owner = current_owner()
            # The caller's newest one. Failing that, a released hold is the safe guess.
            blocks = [each for each in self._open.copy() if each.is_open]
            blocks = [each for each in blocks if not each.is_paired] or blocks
            own = [each for each in blocks if each.owner is owner]
            found = own or [each for each in blocks if not each.holds] or blocks
            if not found:
                return None
            block = found[-1]
        self._open.pop(block, None)
        block.is_open = False
        return block.hold
