"""The class of the fixtures `enums-2.backup` and `release-3-enums.json`. Never edit it."""

import enum
from typing import Literal

from raft.objects import Durable, command


class Rank(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Pager(Durable):
    @command
    def page(self) -> Literal[Rank.LOW, Rank.HIGH]:
        self.enqueue("pages", (7, Rank.HIGH))
        return Rank.HIGH
