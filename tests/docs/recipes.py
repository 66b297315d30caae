"""The text of the recipes, and the outage that their tests share."""

import ast
import runpy
import sys
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

from tests.docs.transcripts import chunks

ROOT = Path(__file__).parents[2]


def block(page, words):
    """Return the first block of code of a page in docs/ that has `words`."""
    found = chunks((ROOT / "docs" / page).read_text("utf-8"))
    return next(text for *_, lines in found if words in (text := "\n".join(lines)))


def defined(page, words, **given):
    """Run a block as a module that has the names `given`, and return the module."""
    module = sys.modules["recipe"] = ModuleType("recipe")
    vars(module).update(given)
    try:
        exec(compile(ast.parse(block(page, words)), page, "exec"), vars(module))
    finally:
        del sys.modules["recipe"]
    return module


def example(path):
    module = ModuleType("example")
    vars(module).update(runpy.run_path(str(ROOT / "examples" / path)))
    return module


@contextmanager
def outage(cluster, seconds=30):
    """Stop all nodes during the block, and for `seconds` after it."""
    for id in (ids := list(cluster.nodes)):
        cluster.crash(id)
    yield
    cluster.advance(seconds)
    for id in ids:
        cluster.restart(id)
    cluster.until(lambda: cluster.leader)
    cluster.advance(3)
