"""Checks of the callers' arguments, before anything is sent."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from raft.errors import BadCommand, BadConfiguration
from raft.interfaces import LONGEST_WAIT_SECONDS, ReadTerms
from raft.transport.endpoints import require_private, tidied

LONGEST_SECONDS: Final = 86_400.0
"""The longest timeout, which is also the longest that a node takes."""


def checked_timeout(seconds: float) -> float:
    """Return a call's timeout in seconds; raise `BadCommand` if it is none."""
    if isinstance(seconds, int | float) and 0 < seconds <= LONGEST_SECONDS:
        return seconds
    raise BadCommand(
        f"timeout is {seconds!r}; give a number of seconds above 0, at most {LONGEST_SECONDS:g}"
    )


def checked_setting(name: str, seconds: float) -> float:
    """Return the client's setting `name`; raise `BadConfiguration` if it is no timeout."""
    try:
        return checked_timeout(seconds)
    except BadCommand as error:
        raise BadConfiguration(f"{name}: {error.args[0]}") from error


def checked_addresses(endpoints: str | Iterable[str], allow_plaintext: bool) -> list[str]:
    """Return the addresses to begin with, one or several.

    Raises:
        BadConfiguration: there are none, or one is no address or refused without encryption.
    """
    addresses = [endpoints] if isinstance(endpoints, str) else list(endpoints)
    if not addresses:
        raise BadConfiguration("endpoints is empty: give the address of at least one node")
    for address in addresses:
        require_private(address, allow_plaintext)
    return [tidied(address) for address in addresses]


def checked_wait(timeout: float, min_index: int) -> float:
    """Return the seconds for which a query may wait; raise `BadCommand` for a wrong argument."""
    if min_index != 0:
        ReadTerms(min_index=min_index)
    return min(checked_timeout(timeout), LONGEST_WAIT_SECONDS)
