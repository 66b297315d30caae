"""What counts as the application's code does not depend on where anything is installed."""

import importlib
import os
import site
import sys
import sysconfig
from importlib.metadata import packages_distributions, requires

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from raft.objects.durable.reader.names import reachable_from
from raft.objects.durable.serving.served import Served
from raft.objects.durable.sharing.queries import Searches
from raft.objects.durable.state.store import Store
from raft.objects.durable.timers.timer_claims import HiddenFields
from raft.objects.isolation.calls import line_of
from raft.objects.isolation.libraries import LIBRARIES, is_application

PLACES = {
    "checkout": "/srv/shop",
    "installed": sysconfig.get_path("purelib"),
    "user": site.getusersitepackages(),
    "target": "/srv/shop/vendor",
}
MODELS = """
import dataclasses
PRICES = {}

@dataclasses.dataclass
class Basket:
    cents: int
    def total(self):
        return PRICES.setdefault("apartment", self.cents)

def fail():
    raise ValueError
"""
SHOP = """
from raft.objects import Durable, Table, query
from twisted.logger import Logger
import shop_models

log = Logger()

class App(Durable):
    baskets: Table[int, shop_models.Basket]

    @query
    def plain(self) -> int:
        log.info("report")
        return sum(it.cents for it in self.baskets.values())

    @query
    def cached(self) -> int:
        return self.baskets[1].total()

    @query
    def compiled(self) -> None:
        COMPILED.clear()

    def upgrade(self):
        return shop_models.Basket(1).total() + shop_models.fail()
"""


@pytest.fixture(params=PLACES)
def shop(request, tmp_path, monkeypatch):
    """Import two packages whose modules claim to be in one of the places."""
    monkeypatch.syspath_prepend(tmp_path)
    for name, text in ("shop_models", MODELS), ("shop", SHOP):
        (tmp_path / f"{name}.py").write_text(text)
        importlib.invalidate_caches()
        monkeypatch.delitem(sys.modules, name, raising=False)
        module = importlib.import_module(name)
        module.__file__ = f"{PLACES[request.param]}/{name}.py"
    yield module
    del sys.modules["shop"], sys.modules["shop_models"]


def obstacle(module, name):
    served = Served(module.App(), HiddenFields, Store())
    served.serve(None)
    return Searches(served).of(served.plan.operations[name]).obstacle


@pytest.mark.parametrize("place", PLACES.values(), ids=PLACES)
def test_a_library_is_known_by_its_name(place):
    modules = "shop.rows", "shop_models", "twisted.logger", "zope.interface", "pydantic", "raft"
    found = [it for it in modules if is_application(it, f"{place}/{it}.py", "shop.app")]
    assert found == ["shop.rows", "shop_models"]


def test_a_file_that_hides_a_standard_module_is_the_applications():
    assert not is_application("os", os.__file__, "shop")
    assert not is_application("_json", "/usr/lib/elsewhere/_json.so", "shop")
    assert is_application("statistics", "/srv/shop/statistics.py", "shop")


@pytest.mark.slow
def test_the_dependencies_of_txraft_are_libraries():
    needed = [it for it in map(Requirement, requires("txraft")) if it.marker is None]
    owners = packages_distributions()
    known = {canonicalize_name(it) for name in LIBRARIES for it in owners.get(name, ())}
    assert {canonicalize_name(each.name) for each in needed} <= known


def test_a_second_package_is_searched(shop):
    assert (obstacle(shop, "plain"), obstacle(shop, "cached")) == ("", "might change PRICES")


def test_the_names_in_a_second_package_are_read(shop):
    assert "apartment" in reachable_from([shop.App.upgrade], shop.App).keys


def test_an_object_of_an_extension_module_is_unknown(shop):
    shop.COMPILED = pytest.importorskip("greenlet").greenlet()
    assert obstacle(shop, "compiled") == "might change COMPILED"


def test_a_row_whose_methods_cannot_be_searched_is_unknown(shop):
    del shop.shop_models.__file__
    assert obstacle(shop, "cached") == "uses Basket, whose effects are unknown"


def test_a_line_in_another_package_comes_with_that_of_the_class(shop, tmp_path):
    with pytest.raises(ValueError, match=r"^$") as caught:
        shop.App().upgrade()
    inner, outer = tmp_path / "shop_models.py", tmp_path / "shop.py"
    assert line_of(caught.value, "shop") == f"{inner}:12, called from {outer}:25"
