"""docs/reference/api.md names the public API: the site shows all of it, and examples use no more.

The tests of the site run in `tox -e docs`, which builds it and sets RAFT_SITE.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import os
import re
from collections.abc import Iterator
from functools import cache, cached_property
from pathlib import Path
from types import FunctionType

import pytest
from zope.interface.interface import InterfaceClass

import raft
from tests.docs.manual import PAGES, ROOT

EXAMPLES = sorted(path for path in (ROOT / "examples").rglob("*") if path.suffix in (".py", ".tac"))
METHODS = (FunctionType, classmethod, staticmethod, property, cached_property)


@cache
def public() -> dict[str, object]:
    """Return everything public by its full name."""
    page = (ROOT / "docs/reference/api.md").read_text("utf-8")
    found = {}
    for path, cell in re.findall(r"^\| `(raft[\w.]*)` \| (.*?) \|", page, re.MULTILINE):
        module = importlib.import_module(path)
        names = [name for name in re.findall(r"`(\w+)`", cell) if name != "raft"]
        if cell == "all that it exports":
            names = module.__all__
        elif cell == "all its exceptions":
            names = [name for name, each in vars(module).items() if is_error(each)]
        elif cell.startswith("what `raft` exports"):
            names += [name for name in raft.__all__ if is_reexported(module, name)]
        found |= {f"{path}.{name}": getattr(module, name) for name in names}
    return found


def is_error(thing: object) -> bool:
    return inspect.isclass(thing) and issubclass(thing, raft.RaftError)


def is_reexported(module: object, name: str) -> bool:
    return getattr(module, name, None) is getattr(raft, name)


def private_uses(code: str) -> Iterator[str]:
    """Yield what `code` takes from the package beyond its public names."""
    allowed = {*public(), *(name.rpartition(".")[0] for name in public())}
    for node in ast.walk(ast.parse(code)):
        names = []
        if isinstance(node, ast.ImportFrom):
            names = [f"{node.module}.{each.name}" for each in node.names]
        elif isinstance(node, ast.Import):
            names = [each.name for each in node.names]
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) in allowed - {*public()}:
            names = [ast.unparse(node)]
        elif isinstance(node, ast.Attribute) and re.match(r"_(?!_|exit$)", node.attr):
            yield ast.unparse(node)
        yield from (name for name in names if name.split(".")[0] == "raft" and name not in allowed)


def test_examples_and_snippets_use_the_public_api_only() -> None:
    codes = [(path, path.read_text("utf-8")) for path in EXAMPLES]
    for page in PAGES:
        if page.name != "CONTRIBUTING.md":
            blocks = re.findall(r"^```python\n(.*?)^```", page.read_text("utf-8"), re.M | re.S)
            codes += [(page, block) for block in blocks]
    assert [(path.name, use) for path, code in codes for use in private_uses(code)] == []


@pytest.mark.parametrize(
    "code",
    [
        "from raft.replica import Replica",
        "from raft.codec import ANY_SIZE",
        "from raft import replica",
        "import raft.core.log",
        "raft.node.service",
        "client._access",
    ],
)
def test_a_private_name_is_found(code: str) -> None:
    assert list(private_uses(code))


@pytest.fixture(scope="module")
def shown() -> set[str]:
    """The full names that have an entry on the API pages."""
    if "RAFT_SITE" not in os.environ:
        pytest.skip("`tox -e docs` builds the site")
    pages = Path(os.environ["RAFT_SITE"], "docs/api").glob("*.html")
    html = "".join(page.read_text("utf-8") for page in pages)
    return set(re.findall(r'<dt class="sig[^"]*" id="([\w.]+)"', html))


def methods(thing: object) -> list[str]:
    """Return the public methods and properties of a class, with those from our own bases.

    An error's page names its base instead, where the inherited methods are.
    """
    if isinstance(thing, InterfaceClass):
        return list(thing.names())
    own = [base for base in getattr(thing, "__mro__", ()) if base.__module__.startswith("raft")]
    return [
        name
        for base in ([thing] if is_error(thing) else own)
        for name, member in vars(base).items()
        if name[0] != "_" and isinstance(member, METHODS)
    ]


def test_the_site_has_every_public_name_and_method(shown: set[str]) -> None:
    missing = []
    for name, thing in public().items():
        # What several modules export is shown under one of them.
        aliases = [each for each, other in public().items() if other is thing]
        for member in ["", *(f".{each}" for each in methods(thing))]:
            if not any(alias + member in shown for alias in aliases):
                missing.append(name + member)
    assert missing == []
    assert {"raft.RaftService.write", "raft.aio.AsyncLock.acquire"} <= shown
