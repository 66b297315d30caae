"""Validation of a client's arguments before anything is sent."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from raft.call_values import LONGEST_WAIT_SECONDS, ReadTerms
from raft.errors import BadCommand, BadConfiguration
from raft.runtime.arguments import refuse_plain
from raft.transport.endpoints import require_private, tidied

LONGEST_SECONDS: Final = 86_400.0
"""The maximum timeout of a call, which is also the maximum that a node accepts."""

_ADDRESS: Final = re.compile(r"(unix|tcp6?|tls|ssl):|[^/=]+:\d+$")
_WITH_PATH: Final = re.compile(r"unix:|=")


def checked_timeout(seconds: float) -> float:
    """Return `seconds` if it is a valid timeout; otherwise raise `BadCommand`."""
    if isinstance(seconds, int | float) and seconds is not True and 0 < seconds <= LONGEST_SECONDS:
        return seconds
    raise BadCommand(
        f"timeout is {seconds!r}; give a number of seconds above 0, at most {LONGEST_SECONDS:g}"
    )


def checked_setting(name: str, seconds: float) -> float:
    """Return `seconds` if it is valid for the timeout setting `name`; else `BadConfiguration`."""
    try:
        return checked_timeout(seconds)
    except BadCommand as error:
        raise BadConfiguration(f"{name}: {error.args[0]}") from error


def check_options(cluster_id: object, session: object) -> None:
    """Raise `BadConfiguration` if one of these arguments of a client has the wrong type."""
    if not isinstance(cluster_id, str):
        raise BadConfiguration(f"cluster_id is {cluster_id!r}; give a string")
    refuse_plain("session", session, "a raft.SavedSession")


def checked_addresses(endpoints: str | Iterable[str], allow_plaintext: bool) -> list[str]:
    """Validate the client's initial addresses, given as one string or several, and list them.

    Raises:
        BadConfiguration: there is no address, or one is invalid or requires encryption.
    """
    if not isinstance(endpoints, Iterable):
        raise BadConfiguration(f"endpoints is a {type(endpoints).__name__}; give the addresses")
    given = [endpoints] if isinstance(endpoints, str) else endpoints
    addresses = [address for each in given for address in _listed(each)]
    if not addresses:
        raise BadConfiguration("endpoints is empty: give the address of at least one node")
    for address in addresses:
        require_private(address, allow_plaintext)
    return [tidied(address) for address in addresses]


def _listed(text: str) -> list[str]:
    """Split a string with commas or spaces between its addresses, as `RAFT_ENDPOINTS` has."""
    parts = re.findall(r"[^\s,]+", text) if isinstance(text, str) else []
    # The path of a socket or of a certificate may have such characters too.
    is_cut = any(not _ADDRESS.match(each) for each in parts) and _WITH_PATH.search(text)
    return [text] if is_cut or not parts else parts


def checked_wait(timeout: float, min_index: int) -> float:
    """Return `timeout`, capped at `LONGEST_WAIT_SECONDS`, for a waiting query.

    Raises `BadCommand` if `timeout` or `min_index` is invalid.
    """
    if min_index != 0:
        ReadTerms(min_index=min_index)
    return min(checked_timeout(timeout), LONGEST_WAIT_SECONDS)
