"""The parts of the manual that come from the coordination machine and from the examples."""

from __future__ import annotations

import ast
import difflib
import inspect
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from raft import coordination
from raft.coordination.machine.checks import Verbs
from raft.coordination.machine.machine import COMMANDS_3, QUERIES
from raft.coordination.machine.state import LIMITS
from raft.coordination.machine.transactions import CONDITIONS

EXAMPLES = Path(__file__).parents[2] / "examples"
RECIPES = "coordination/recipes.py"
EXCERPTS = {
    "singleton": ("coordination/singleton.tac",),
    "presence": ("presence.tac",),
    "chat": ("chat/chat.py", "Room", "User"),
    "chat-service": ("chat/chat.tac",),
    "sqlite-publisher": ("sqlite_publisher.py", "publish_sales"),
    "cache": ("cache.py", "Cache"),
    "django-view": ("tickets/shop/views.py", "answer", "pay"),
    "django-test": ("tickets/test_views.py", "test_a_seat_is_sold_once"),
    "lock": (RECIPES, "report"),
    "election": (RECIPES, "lead", "follow"),
    "watch": (RECIPES, "mirror"),
    "rate-limit": (RECIPES, "allow"),
    "discovery": (RECIPES, "announce", "discover"),
    "scheduled-jobs": ("coordination/scheduled_jobs.py",),
    "watched-keys": ("coordination/watched_keys.py",),
    "asyncio": ("coordination/with_asyncio.py",),
    "shop-before": ("migrations/shop_1.py", "Order", "Shop"),
    "shop-after": ("migrations/shop_2.py", "Order", "Shop"),
    "bank": ("bank.py",),
    "lockers-test": ("test_lockers.py", "LockersTest"),
    "new-command": ("new_command.py", "ResettableCounter"),
    "new-typed-command": ("new_command.py", "ResettableTotal"),
    "upgrade": ("upgraded_counter.py", "UpgradedCounter"),
}
CLASSES = "Coordination Lease Lock Hold Election SharedCounter Watch WorkQueue Item".split()


def excerpt(path: str, *names: str) -> str:
    """Return an example, or some of its definitions, as a block of code."""
    text = (EXAMPLES / path).read_text("utf-8")
    found: Any = [node for node in ast.parse(text).body if getattr(node, "name", "") in names]
    assert len(found) == len(names), (path, names)
    spans = [slice(node.lineno - 1 - len(node.decorator_list), node.end_lineno) for node in found]
    code = "\n\n\n".join("\n".join(text.splitlines()[span]) for span in spans)
    return f"```python\n{code or text.rstrip()}\n```"


def changes(*paths: str) -> str:
    """Return the difference between two examples as a block of code."""
    old, new = ((EXAMPLES / each).read_text("utf-8").splitlines() for each in paths)
    lines = [*difflib.unified_diff(old, new, n=2)][3:]
    shown = (" ..." if each.startswith("@@") else each.rstrip() for each in lines)
    return "\n".join(["```diff", *shown, "```"])


def calls() -> list[tuple[str, str]]:
    """Return each class with its methods and properties. The site's API pages explain them."""
    rows = []
    for kind in CLASSES:
        members = [
            f"`{name}{words(member)}`"
            for name, member in vars(getattr(coordination, kind)).items()
            if name[0] != "_" and (inspect.isfunction(member) or isinstance(member, property))
        ]
        rows.append((f"`{kind}`", ", ".join(members)))
    return rows


def words(member: Any) -> str:
    if isinstance(member, property):
        return ""
    _, *parameters = inspect.signature(member).parameters.values()
    return str(inspect.Signature([each.replace(annotation=each.empty) for each in parameters]))


def parts(table: Callable[..., str]) -> dict[str, Callable[[], str]]:
    def verbs(head: str, known: Verbs) -> str:
        rows = ((f"`{known.shape(verb)}`", each.__doc__) for verb, each in known.functions.items())
        return table((head, "meaning"), rows)

    limits = [(f"`{name}`", f"{most:,}", text) for name, (most, text) in LIMITS.items()]
    return {
        **{f"recipe-{name}": partial(excerpt, *where) for name, where in EXCERPTS.items()},
        **{
            f"service-{name.replace('_', '-')}": partial(excerpt, f"subscriptions/{name}.py")
            for name in ("billing", "web", "charger", "test_billing")
        },
        "service-changes": lambda: changes(
            "subscriptions/billing.py", "subscriptions/billing_2.py"
        ),
        "coordination-calls": lambda: table(("class", "calls"), calls()),
        "coordination-commands": partial(verbs, "command", COMMANDS_3),
        "coordination-conditions": partial(verbs, "condition", CONDITIONS),
        "coordination-queries": partial(verbs, "query", QUERIES),
        "coordination-limits": lambda: table(("limit", "default", "counts"), limits),
    }
