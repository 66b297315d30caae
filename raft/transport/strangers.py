"""Which connection goes when too many have proved nothing yet [SECURITY 12]."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import TypeVar

from raft.transport.connection import BoxConnection

Connection = TypeVar("Connection", bound=BoxConnection)


def surplus_stranger(hosts: Mapping[Connection, str], most: int) -> Connection | None:
    """Return the stranger that makes room for one more, or None while there are fewer than `most`.

    `hosts` has the oldest connection first. The oldest stranger of the host with the most goes.
    """
    strangers = [each for each in hosts if each.is_open and not (each.is_greeted or each.is_proven)]
    if len(strangers) < most:
        return None
    ((busiest, _),) = Counter(map(hosts.__getitem__, strangers)).most_common(1)
    return next(each for each in strangers if hosts[each] == busiest)
