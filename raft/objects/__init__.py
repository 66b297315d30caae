"""Replicate an ordinary typed class.

For example::

    @define
    class Hall(Replicated):
        seats: Table[str, str] = Factory(Table)

        @command
        def book(self, seat: str, name: str) -> bool:
            return self.seats.setdefault(seat, name) == name

    class RemoteHall(BlockingProxy, Hall): ...

    RemoteHall(BlockingClient(addresses)).book("A1", "Ada")

A node runs it with `machine = "hall:Hall"`. Commands are atomic and applied exactly once, snapshots
follow from the fields, and the stored data refuses code that could not replay it.
"""

from raft.objects.changes import Change
from raft.objects.durable.base import Durable
from raft.objects.frozen.coordinated import Coordinated
from raft.objects.frozen.replicated import Replicated
from raft.objects.methods import Refusal, command, query
from raft.objects.migrations import migration
from raft.objects.proxies import AsyncProxy, BlockingProxy, DeferredProxy
from raft.objects.table import Table

__all__ = [
    "AsyncProxy",
    "BlockingProxy",
    "Change",
    "Coordinated",
    "DeferredProxy",
    "Durable",
    "Refusal",
    "Replicated",
    "Table",
    "command",
    "migration",
    "query",
]
