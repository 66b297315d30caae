"""Calls the class or function that makes a state machine, for a starting node or for a test."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from raft.errors import BadConfiguration
from raft.interfaces import IOnDiskStateMachine
from raft.replica.machine import Machine


def takes_directory(factory: Callable[..., object]) -> bool:
    """Return whether `factory` is an on-disk class, or a function, that expects a directory."""
    if isinstance(factory, type):
        return IOnDiskStateMachine.implementedBy(factory) and _accepts(factory, "")
    return _accepts(factory, "") and not _accepts(factory)


def new_machine(factory: Callable[..., Any], directory: str) -> Any:
    """Return a state machine of `factory`. One on disk is given `directory`, as on a real node.

    Raises:
        BadConfiguration: a function wants an argument, but makes no on-disk state machine.
    """
    if not callable(factory):
        raise BadConfiguration(f"machine is a {type(factory).__name__} instance; give its class")
    if not takes_directory(factory):
        refuse_missing_argument(factory)
        return factory()
    machine = factory(directory)
    if not Machine(machine).provides(IOnDiskStateMachine):
        raise BadConfiguration(
            f"the function that makes {type(machine).__qualname__} needs an argument; only one "
            "that makes an IOnDiskStateMachine gets one, which is the path of its directory"
        )
    return machine


def refuse_missing_argument(factory: Callable[..., object]) -> None:
    """Raise `BadConfiguration` for a class that needs an argument, and is given none."""
    if isinstance(factory, type) and _accepts(factory, "") and not _accepts(factory):
        raise BadConfiguration(
            f"{factory.__qualname__} needs an argument. If that is its directory, decorate it with "
            "@implementer(IOnDiskStateMachine); otherwise give a function that makes an instance"
        )


def _accepts(factory: Callable[..., object], *arguments: str) -> bool:
    try:
        inspect.signature(factory).bind(*arguments)
    except (TypeError, ValueError):
        return False
    return True
