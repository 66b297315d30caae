"""The class of `release-2.json`, which adds constraints to format 1. Do not edit it."""

from datetime import date
from decimal import Decimal
from typing import Annotated

import attrs
from msgspec import Meta
from pydantic import AwareDatetime, BaseModel, Field

from raft.objects import Table, command
from tests.compat import described_class


@attrs.define
class Size:
    width: int = attrs.field(validator=[attrs.validators.gt(0), attrs.validators.le(99)])


class Article(BaseModel):
    size: Annotated[int, Field(multiple_of=5)] | Annotated[str, Field(pattern="^[SML]$")]
    name: str = Field(min_length=1, max_length=128)
    price: Decimal = Field(ge=Decimal("0.01"), max_digits=8, decimal_places=2)
    since: date = Field(gt=date(2000, 1, 1))
    sold: AwareDatetime | None = None
    tags: list[Annotated[str, Field(max_length=20)]] = Field([], max_length=3)


class Shop(described_class.Shop, version=2):
    articles: Table[Annotated[str, Meta(max_length=13)], Article]

    @command
    def resize(self, size: Size, weight: Annotated[float, Meta(lt=31.5)]) -> None: ...
