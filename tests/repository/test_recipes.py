"""Each recipe is listed with its purpose, and with tests of that purpose."""

import re
import tomllib
from functools import cache
from pathlib import Path

import raft

ROOT = Path(__file__).parents[2]
RECIPES = tomllib.loads((ROOT / "tests/recipes.toml").read_text("utf-8"))
PLACES = {place for recipe in RECIPES.values() for place in recipe["where"]}
SITUATIONS = {"late", "again", "loser", "outage"}
REMEDY = "update tests/recipes.toml"


@cache
def text_of(path):
    return (ROOT / path).read_text("utf-8")


def exists(place):
    # The tests of the wheel run without the sources.
    root = Path(raft.__file__).parents[1] if place.startswith("raft/") else ROOT
    return (root / place).exists()


def test_each_recipe_has_a_purpose_and_a_test_or_reason_for_each_situation():
    for name, recipe in RECIPES.items():
        assert recipe.keys() <= {"where", "purpose", "test", "others", *SITUATIONS}, name
        assert recipe["purpose"], name
        assert ("others" in recipe) != (recipe.keys() >= SITUATIONS), f"{name}: {REMEDY}"


def test_each_recipe_has_tests_that_exist():
    for name, recipe in RECIPES.items():
        tests = [each.split("::") for each in recipe.values() if "::" in each]
        assert tests, f"{name}: {REMEDY}"
        for path, test in tests:
            assert f"def {test}(" in text_of(path), f"{name}: {path} has no {test}; {REMEDY}"


def test_each_generated_recipe_is_listed_and_each_place_exists():
    pages = "".join(map(text_of, (ROOT / "docs").rglob("*.md")))
    blocks = set(re.findall(r"<!-- generated: (recipe-\S+) -->", pages))
    assert {each for each in PLACES if not exists(each)} == blocks, REMEDY


def test_each_example_is_listed():
    cells = re.findall(r"(?m)^\| (`.*?`) \|", text_of("examples/README.md"))
    assert cells
    for name in re.findall("`(.*?)`", "".join(cells)):
        assert any(each.startswith(f"examples/{name}") for each in PLACES), f"{name}: {REMEDY}"
