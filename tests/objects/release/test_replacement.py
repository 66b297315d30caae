"""The guide's two releases that replace a field pass the check, and fail no call."""

import re
from pathlib import Path

import pytest

from raft.objects import BlockingProxy
from tests.objects.loading import load
from tests.objects.release.deploys import Deploy, checked

ROOT = Path(__file__).parents[3]
HEAD = "from dataclasses import dataclass\nfrom decimal import Decimal\n"


def releases():
    guide = (ROOT / "docs/howto/edits.md").read_text()
    section = guide.partition("## Replace a field without an outage")[2].partition("\n## ")[0]
    blocks = re.findall(r"```python\n(.*?)```", section, re.DOTALL)
    first = (ROOT / "examples/migrations/shop_1.py").read_text()
    return [load(f"{HEAD}{each}\nApp = Shop") for each in (first, *blocks)]


class Callers:
    """Each finds all the amounts that any has stored, and then edits, replaces and adds a row."""

    def __init__(self, first):
        self.first = first
        self.cents = {}
        self.latest = 0

    def __call__(self, module, shop, _is_free):
        is_first = module is self.first
        for number, cents in self.cents.items():
            found = shop.find(number)
            assert (round(float(found.price) * 100) if is_first else found.cents) == cents
        # No caller touches the row 0 again, so that only the backfill can convert it.
        for number in 1, 2, 2 + len(self.cents), *([0] if not self.cents else []):
            self.cents[number] = self.latest = cents = self.latest + 101
            amount = {"price": f"{cents / 100:.2f}"} if is_first else {"cents": cents}
            order = (number == 1 and shop.find(1)) or module.Order("Ada", **amount)
            vars(order).update(amount)
            shop.place(number, order)


class WithBackfill(Deploy):
    def move(self, order, source, target):
        for party in order:
            super().move([party], source, target)
            if party == "nodes" and target is self.new and hasattr(target.App, "backfill"):
                type("Remote", (BlockingProxy, target.App), {})(self.cluster).backfill()
                self.cluster.advance(5)


@pytest.mark.slow
def test_a_field_is_replaced_in_two_releases_while_callers_of_both_run():
    first, both, last = releases()
    callers = Callers(first)
    reports = checked(first, both), checked(both, last)
    assert [(each.ok, each.rollback) for each in reports] == [(True, "limited"), (True, "possible")]
    assert not checked(first, last).ok
    deploy = WithBackfill(first, both, callers, reports[0], nodes=3)
    with deploy.started():
        deploy.move(reports[0].order, first, both)
        deploy.move(reports[1].order, both, last)
        deploy.move(reports[1].order[::-1], last, both)
    assert len(callers.cents) > 10
