"""The child of a service that runs it only at times: a service, or a function that makes one."""

from __future__ import annotations

import inspect
from typing import Any, Final

from twisted.application.service import IService

from raft.errors import BadConfiguration

LONGEST_BACKOFF_SECONDS: Final = 60.0


def check_child(child: object, argument: str) -> None:
    """Raise `BadConfiguration` unless `child` is a service, or a function of one `argument`."""
    if not IService.providedBy(child) and not _takes_one_argument(child):
        raise BadConfiguration(
            f"child: give a service, or a function from {argument} to a service. To repeat a "
            "call, use twisted.application.internet.TimerService"
        )


def _takes_one_argument(function: Any) -> bool:
    if not callable(function) or inspect.iscoroutinefunction(function):
        return False
    try:
        inspect.signature(function, follow_wrapped=False).bind(None)
    except TypeError:
        return False
    except ValueError:
        # Some compiled callables have no signature.
        pass
    return True


def service_of(child: Any, argument: object) -> Any:
    """Return the service for one run of `child`."""
    return child if IService.providedBy(child) else child(argument)


def next_backoff(seconds: float) -> float:
    """Return the time until a failed child is started again, given the previous backoff."""
    return min(max(1.0, 2 * seconds), LONGEST_BACKOFF_SECONDS)
