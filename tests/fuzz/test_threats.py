"""The list of threats names tests that are there, and has every number that the code cites."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

TESTS = Path(__file__).parent.parent
THREATS = tomllib.loads((TESTS / "fuzz" / "threats.toml").read_text("utf-8"))["threats"]


def test_each_test_that_the_list_names_is_there() -> None:
    named = [test.split("::") for threat in THREATS for test in threat.get("tests", ())]
    missing = [
        f"{path}::{name}"
        for path, name in named
        if not re.search(rf"def {name}\(", (TESTS / path).read_text("utf-8"))
    ]
    assert missing == []


def test_each_threat_is_held_by_a_test() -> None:
    assert sorted(number for threat in THREATS for number in threat["numbers"]) == [*range(1, 43)]
    assert [each["is"] for each in THREATS if not each.get("tests")] == []
