"""The README says what is so: its lines are those that run, its examples those that are tested.

The pages under docs/ that it names are held to the same.
"""

from __future__ import annotations

import re
from pathlib import Path

import raft
from tests.docs import manual

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text()
PAGES = sorted((ROOT / "docs").rglob("*.md"))


def blocks(language: str, text: str = README) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


def test_the_gate_runs_the_line_that_the_readme_gives() -> None:
    (line,) = [block.strip() for block in blocks("sh") if block.strip().endswith("tox")]
    gate = ROOT / ".ci" / "run"
    if gate.exists():  # Not beside the copy of the tests that runs against the wheel.
        assert f"readme='{line}'" in gate.read_text().splitlines()


def test_the_state_machine_of_the_tutorial_is_the_example_that_is_run() -> None:
    tutorial = (ROOT / "docs" / "tutorial.md").read_text("utf-8")
    (shown,) = [block for block in blocks("python", tutorial) if "class Counter:" in block]
    assert shown in (ROOT / "examples" / "counter.py").read_text()


def anchors(page: Path) -> set[str]:
    """Return what a link may name in a page: its headings, as GitHub and others spell them."""
    headings = re.findall(r"^#+ (.*)$", page.read_text("utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", each.lower()).replace(" ", "-") for each in headings}


def test_the_links_lead_somewhere() -> None:
    broken = []
    for page in manual.PAGES:
        for path, anchor in re.findall(
            r"\]\((?!\w+:)([^)#\s]*)#?([^)\s]*)\)", page.read_text("utf-8")
        ):
            target = page.parent / path if path else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.relative_to(ROOT)}: {path}#{anchor}")
    assert broken == []


def test_the_readme_leads_to_every_page() -> None:
    """A page that nobody is led to is read by nobody, and goes wrong."""
    texts = {page: page.read_text("utf-8") for page in (ROOT / "README.md", *PAGES)}
    missing = [page.name for page in PAGES if not any(page.name in text for text in texts.values())]
    assert missing == []


def test_every_rule_that_the_code_cites_is_on_the_page_of_rules() -> None:
    page = (ROOT / "docs" / "internals" / "rules.md").read_text("utf-8")
    stated = set(", ".join(re.findall(r"(?m)^\| ([A-Z]\d[A-Z\d, ]*) \|", page)).split(", "))
    package = Path(raft.__file__).parent
    cited = {
        rule
        for path in package.rglob("*.py")
        for found in re.findall(r"\[RULES ([A-Z0-9, ]+)\]", path.read_text("utf-8"))
        for rule in found.split(", ")
    }
    assert cited
    assert cited <= stated


def test_the_messages_by_which_a_refused_node_is_looked_up_are_those_of_the_code() -> None:
    page = (ROOT / "docs" / "howto" / "troubleshooting.md").read_text("utf-8")
    rows = re.findall(r"^\| (`.*?) \|", page, re.MULTILINE)
    package = Path(raft.__file__).parent
    code = "".join(path.read_text("utf-8") for path in package.rglob("*.py"))
    joined = re.sub(r'"\s+f?"', "", code)
    assert len(rows) >= 13
    for message in re.findall(r"`(.*?)`", " ".join(rows)):
        assert message in joined, message


def test_the_list_of_examples_is_complete() -> None:
    listed = re.findall(r"`([\w.]+)/?`[ ,]", (ROOT / "examples/README.md").read_text("utf-8"))
    found = {each.name for each in (ROOT / "examples").iterdir() if each.name[0] not in "._"}
    assert found - set(listed) == {"README.md"}
