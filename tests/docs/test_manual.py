"""The manual says what the code does, and its links lead somewhere."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

import raft
from tests.docs.manual import PAGES, PART, PARTS, PLOT, ROOT, comparison_plot, rules, written
from tests.docs.wrapping import wrapped

REMEDY = "run `python tests/docs/manual.py` and commit the pages"


def names(page: Path) -> str:
    return str(page.relative_to(ROOT))


@pytest.mark.parametrize("page", PAGES, ids=names)
def test_what_is_generated_is_what_the_code_says(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    assert text == written(text), REMEDY


def test_a_long_paragraph_is_wrapped_and_keeps_its_meaning() -> None:
    long = "x" * 116
    assert wrapped(f"1. {long} `a b`\n2. c\n") == f"1. {long}\n   `a b`\n2. c\n"
    assert wrapped(f"> a {long} - b\n> c\n") == f"> a\n> {long} -\n> b c\n"
    assert wrapped("a\nb\n\n- c\n  d\n") == "a b\n\n- c d\n"
    assert wrapped(kept := f"```sh\n{long} a b c\n```\n\n| {long} | a |\n") == kept


def test_the_plot_shows_the_measured_figures() -> None:
    assert PLOT.read_text("utf-8") == comparison_plot(), REMEDY


def test_messages_name_a_page_by_its_title_because_the_package_has_no_manual() -> None:
    titles = {page.read_text("utf-8").partition("\n")[0].removeprefix("# ") for page in PAGES}
    named = set()
    for path in Path(raft.__file__).parent.rglob("*.py"):
        if "docs/" in (source := path.read_text("utf-8")) or "in the manual" in source:
            nodes = list(ast.walk(ast.parse(source)))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            for node in nodes:
                if isinstance(node, ast.Constant) and node not in docstrings:
                    assert "docs/" not in str(node.value), path
                    named.update(re.findall(r'"([^"]+)" in the manual', str(node.value)))
    assert "Troubleshooting" in named
    assert named <= titles


def test_every_part_stands_somewhere() -> None:
    used = {name for page in PAGES for _, name, _ in PART.findall(page.read_text("utf-8"))}
    assert used == set(PARTS)


@pytest.mark.parametrize("page", PAGES, ids=names)
def test_the_code_that_a_page_names_is_there(page: Path) -> None:
    package = Path(raft.__file__).parent.parent
    text = page.read_text("utf-8")
    named = [package / path for path in re.findall(r"`(raft/[\w/.]+)`", text)]
    named += [
        ROOT / path for path in re.findall(r"\b((?:tests|benchmarks|examples)/[\w/.@]+\w)", text)
    ]
    assert [str(path) for path in named if not path.exists()] == []


def test_two_rules_with_one_number_are_refused(tmp_path):
    for name in "ab":
        (tmp_path / f"{name}.py").write_text(f'"""Rules.\n\nE1  The rule of {name}.\n"""')
    with pytest.raises(ValueError, match=r"a\.py and .*b\.py both have a rule E1"):
        rules(tmp_path)


def test_the_way_of_one_write_names_functions_that_exist() -> None:
    (page,) = (each for each in PAGES if each.name == "design.md")
    section = page.read_text("utf-8").split("## One write")[1].split("\n## ")[0]
    members = set()
    for path in Path(raft.__file__).parent.rglob("*.py"):
        for kind in ast.parse(path.read_text("utf-8")).body:
            for each in kind.body if isinstance(kind, ast.ClassDef) else ():
                name = getattr(each, "name", None) or getattr(getattr(each, "target", 0), "id", "")
                members.add(f"{kind.name}.{name}")
    named = set(re.findall(r"`([A-Z]\w+\.\w+)`", section))
    assert len(named) > 20
    assert named - members == set()
