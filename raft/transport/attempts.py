"""How long an attempt to connect may take, for nodes and all clients; it imports no Twisted.

An attempt that has not succeeded after a short interval may be lost, or may only be slow: a name
server may be down, or the node may be far away. So a new attempt starts after each interval, the
earlier ones run on beside it, and the first to succeed is used.
"""

from __future__ import annotations

from typing import Final

_INTERVALS: Final = (32, 2, 4, 2, 8, 2, 4, 2)


def attempt_seconds(number: int, interval_seconds: float) -> float:
    """Return the time limit of an attempt; `number` counts from 0 since none was in progress.

    Few attempts get a long limit, so that about seven are open at once.
    """
    return _INTERVALS[number % len(_INTERVALS)] * interval_seconds
