"""The class of `release-3.json`, which adds the digests of defaults. Do not edit it."""

from dataclasses import dataclass, field
from uuid import UUID, uuid4

from raft.objects import Durable, Table


@dataclass
class Plans(Durable):
    orders: Table[int, str] = field(default_factory=Table)
    hold_seconds: int = 600
    regions: frozenset[str] = frozenset({"north", "east", "south", "west"})
    salt: UUID = field(default_factory=uuid4)


class Shop(Plans):
    prices: Table[str, int] = Table({"free": 0, "pro": 9})
    visits: Table[str, int]
