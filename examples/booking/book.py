"""Book a seat: `python book.py A1`, while `raft dev hall:Hall` runs."""

import sys
from datetime import UTC, datetime
from decimal import Decimal

from hall import Hall, SeatTaken

from raft.blocking import BlockingClient
from raft.objects import BlockingProxy


class RemoteHall(BlockingProxy, Hall): ...


with BlockingClient(sys.argv[2:] or ["tcp:127.0.0.1:8001"]) as client:
    hall = RemoteHall(client)
    try:
        print(hall.book(sys.argv[1], Decimal("12.50"), datetime.now(UTC)))
    except SeatTaken as refusal:
        print(f"{refusal.seat} is taken: {hall.find(refusal.seat)}")
