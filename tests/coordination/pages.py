"""The parts of the manual that come from the coordination machine and from the examples."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from raft import coordination
from raft.machines.coordination.checks import Verbs
from raft.machines.coordination.machine import COMMANDS, QUERIES
from raft.machines.coordination.state import LIMITS
from raft.machines.coordination.transactions import CONDITIONS

EXAMPLES = Path(__file__).parents[2] / "examples"
RECIPES = "coordination/recipes.py"
EXCERPTS = {
    "singleton": ("coordination/singleton.tac",),
    "functions": ("functions.py",),
    "fenced-lock": ("coordination/fenced_lock.py",),
    "lock": (RECIPES, "report"),
    "lease": (RECIPES, "register"),
    "election": (RECIPES, "lead", "follow"),
    "barrier": (RECIPES, "load"),
    "keys": (RECIPES, "double"),
    "watch": (RECIPES, "mirror"),
    "queue": (RECIPES, "deliver"),
    "timer": (RECIPES, "nightly"),
    "rate-limit": (RECIPES, "allow"),
    "discovery": (RECIPES, "announce", "discover"),
    "scheduled-jobs": ("coordination/scheduled_jobs.py",),
    "watched-keys": ("coordination/watched_keys.py",),
    "flask": ("coordination/with_flask.py",),
    "fastapi": ("coordination/with_fastapi.py",),
    "asyncio": ("coordination/with_asyncio.py",),
    "fixture": ("tickets/test_tickets.py", "test_a_reservation_expires_with_one_mail"),
    "fixture-asyncio": ("tickets/test_tickets.py", "test_the_job_of_a_dead_worker_goes_to_another"),
    "tickets": ("tickets/tickets.py",),
    "mailer": ("tickets/mailer.py", "RemoteTickets", "mail_one"),
    "shop-before": ("migrations/shop_1.py", "Order", "Shop"),
    "shop-after": ("migrations/shop_2.py", "Purchase", "Shop"),
    "hall": ("booking/hall.py",),
    "hall-client": ("booking/book.py",),
    "hall-test": (
        "booking/test_hall.py",
        "BlockingHall",
        "test_a_seat_stays_taken_when_the_leader_dies",
    ),
    "lockers-test": ("test_lockers.py", "LockersTest"),
    "lockers-commands": ("lockers.py", "commands"),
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
        "coordination-calls": lambda: table(("class", "calls"), calls()),
        "coordination-commands": partial(verbs, "command", COMMANDS),
        "coordination-conditions": partial(verbs, "condition", CONDITIONS),
        "coordination-queries": partial(verbs, "query", QUERIES),
        "coordination-limits": lambda: table(("limit", "default", "counts"), limits),
    }
