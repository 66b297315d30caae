"""Rotation among the IP addresses of a host name, for all clients; it imports no Twisted."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeVar

T = TypeVar("T")

REMEMBERED_ADDRESSES: Final = 1024


class AddressRotation:
    """Orders the IP addresses of a host name so that each connect begins with another one.

    A hung node still accepts connections, so without rotation a client could reach it every time.
    """

    def __init__(self) -> None:
        self._tried: dict[tuple[str, str], int] = {}
        self._count = 0

    def ordered(self, name: str, addresses: Sequence[T], ip_of: Callable[[T], str]) -> list[T]:
        """Return the `addresses` of host `name`, ordered by when each last came first.

        The one that came first longest ago, or never, leads. That is recorded, so the next call
        begins with another one.
        """
        found = sorted(addresses, key=lambda each: self._tried.get((name, ip_of(each)), 0))
        if len(self._tried) > REMEMBERED_ADDRESSES:
            self._tried.clear()
        if found:
            self._count += 1
            self._tried[name, ip_of(found[0])] = self._count
        return found
