"""Each promise of the page of guarantees has a test that CI runs."""

import re
import tomllib
from pathlib import Path

import pytest

from tests.tiers import collected

TESTS = Path(__file__).parents[1]
LISTED = tomllib.loads((TESTS / "promises.toml").read_text("utf-8"))
PROMISES = LISTED["guarantees"] | LISTED["guides"]
PAGE = (TESTS.parent / "docs" / "explanation" / "guarantees.md").read_text("utf-8")
REMEDY = "update tests/promises.toml"


def statements():
    """Yield each paragraph, list item and table row of the page, except for its limits."""
    heading, without_table_heads = "", re.sub(r"(?m)^\|.*\n\| ---.*\n", "", PAGE)
    for block in re.split(r"\n\n+|\n(?=[-|*] |\d+\. )", without_table_heads):
        if block.startswith("#"):
            heading = block.lstrip("# ")
        elif not (heading in LISTED["limits"] and block.startswith("- ")):
            yield " ".join(block.lstrip("-| ").split())


def test_each_promise_is_listed():
    known = (*LISTED["guarantees"], *LISTED["remarks"])
    assert [each for each in statements() if not each.startswith(known)] == [], REMEDY


def test_each_entry_stands_for_one_promise():
    found = list(statements())
    for words in LISTED["guarantees"]:
        assert sum(each.startswith(words) for each in found) == 1, f"{words}: {REMEDY}"


def test_each_promise_has_tests_that_exist():
    for promise, tests in PROMISES.items():
        assert tests, f"{promise}: {REMEDY}"
        for path, name in (each.split("::") for each in tests):
            source = (TESTS / path).read_text("utf-8")
            assert f"def {name}(" in source, f"{promise}: {path} has no {name}; {REMEDY}"


@pytest.mark.slow
def test_each_promise_has_a_test_that_ci_runs():
    """One case of a function is enough. `skipif` is allowed, because it depends on the host."""
    named = {promise: {f"tests/{each}" for each in tests} for promise, tests in PROMISES.items()}
    in_ci = collected(set().union(*named.values()), "-m", "not (skip or xfail)")
    untested = [promise for promise, tests in named.items() if not tests & in_ci]
    assert untested == [], f"take a test out of the deep tier, or {REMEDY}"
