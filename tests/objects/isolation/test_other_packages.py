"""A command that uses a large package delays no start, and keeps few queries in the reactor."""

import importlib
import sys

import pytest

from raft.objects.durable.reader import source
from raft.objects.durable.sharing.other_packages import CHARACTERS_PER_STEP, PACKAGE_STEPS
from tests.objects.isolation.test_libraries import obstacle

ALGEBRA = """
import functools
DIGITS, CACHE = 2, {}

class Options:
    depth = 1

def extend(*collections):
    collections[-1].clear()

def traced(inner):
    return functools.wraps(inner)(lambda: inner())

def compare():
    return NotImplemented

def solve():
    global DIGITS
    DIGITS = 3
"""
SETTINGS = """
LANGUAGE, CURRENCY = "en", "EUR"

def translate():
    global LANGUAGE
    LANGUAGE = "de"
"""
SHOP = """
from raft.objects import Durable, Table, command, query
import algebra, shop_settings

from algebra import CACHE

TAX, RATES, GIVEN, INNER, OPTIONS = 19, {{"EUR": 1}}, [1], [2], algebra.Options()

class Limits:
    most = 3

LIMITS = Limits()

LEVEL = 0

@algebra.traced
def descend():
    global LEVEL
    LEVEL += 1

class App(Durable):
    cents: Table[int, int]

    @command
    def translate(self) -> None:
        shop_settings.translate()

    @command
    def check(self) -> None:
        algebra.solve()
        algebra.extend([INNER], GIVEN)
        descend()

    @query
    def report(self) -> str:
        return str({result})
"""
SIZES = {
    "text": "#" * PACKAGE_STEPS * CHARACTERS_PER_STEP,
    "steps": "    A" + ", A" * PACKAGE_STEPS + "\nA = []",
}
UNKNOWN = "which check() might change through the package algebra, which is too large to examine"


@pytest.fixture
def verdict(tmp_path, monkeypatch):
    def find(result, size="text"):
        texts = {"algebra": ALGEBRA + SIZES[size], "shop_settings": SETTINGS}
        for name, text in (texts | {"shop": SHOP.format(result=result)}).items():
            (tmp_path / f"{name}.py").write_text(text)
        monkeypatch.syspath_prepend(tmp_path)
        return obstacle(importlib.import_module("shop"), "report")

    yield find
    del sys.modules["shop"], sys.modules["shop_settings"], sys.modules["algebra"]


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        ("sum(self.cents.values()) * TAX", ""),
        ("shop_settings.CURRENCY", ""),
        ("algebra.compare()", ""),
        ("LEVEL", "reads LEVEL, which another method might change"),
        (
            "shop_settings.LANGUAGE",
            "reads shop_settings.LANGUAGE, which another method might change",
        ),
        ("algebra.DIGITS", f"reads algebra.DIGITS, {UNKNOWN}"),
        ("RATES['EUR']", ""),
        ("LIMITS.most", ""),
        ("CACHE.get(1)", f"reads CACHE, {UNKNOWN}"),
        ("OPTIONS.depth", f"reads OPTIONS.depth, {UNKNOWN}"),
        ("len(GIVEN)", f"reads GIVEN, {UNKNOWN}"),
        ("len(INNER)", f"reads INNER, {UNKNOWN}"),
    ],
)
def test_a_query_stays_only_for_what_an_unread_package_might_change(verdict, result, expected):
    assert verdict(result) == expected


def test_the_steps_in_a_small_file_are_limited_too(verdict):
    assert verdict("CACHE.get(1)", "steps") == f"reads CACHE, {UNKNOWN}"


def test_no_other_package_is_read_for_a_report_on_tables(verdict, tmp_path):
    assert verdict("sum(self.cents.values())") == ""
    assert [it for it in source._first_texts if it.startswith(str(tmp_path))] == [
        str(tmp_path / "shop.py")
    ]
