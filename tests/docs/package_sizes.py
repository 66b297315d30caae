"""The sizes of the packages, and how much of each a plain node loads."""

from __future__ import annotations

import ast
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import raft

PACKAGE = Path(raft.__file__).parent
JOBS = {
    "core": (
        "Decides elections, replication and membership. It knows no clock, disk or socket, and "
        "does not look into commands."
    ),
    "node": (
        "Feeds the core with events, and performs its outputs. Its `integrity/` compares the "
        "members' states, and its `upgrades/` decides how far the log may be applied. Like the "
        "core, these two follow numbered [rules](rules.md#further-rules)."
    ),
    "replica": (
        "Applies committed entries to the state machine, and keeps the clients' sessions. It "
        "depends only on the log, so all nodes get the same results, and so does `raft replay` "
        "from a stopped node's files."
    ),
    "storage transport": ("Handle the log, snapshots and data directory, and AMP connections."),
    "formats codec": ("Encode what disk and wire share, and the application's values."),
    "client batching": ("Find the leader, batch requests, and retry them."),
    "ops": (
        "Has the status page, metrics, probes and the JSON API. The node imports it, and gives it"
        " its status and the calls that it may make."
    ),
    "aio blocking bridge": (
        "Offer the client to asyncio and to threads. `raft/bridge/` runs Twisted code for them in "
        "a background thread."
    ),
    "machines": ("Has the key-value store, and helpers for snapshots."),
    "cli replay testing": (
        "Have the `raft` command, which uses a node through a client, the program behind "
        "`raft replay`, and the test clusters."
    ),
    "": (
        "Has the errors and interfaces, `raft/config/`, `raft/security/`, all uses of Twisted's "
        "internals in `raft/runtime/`, and the readers of old data in `raft/earlier/`."
    ),
    "objects": (
        "The add-on for `Durable` classes and their workers. It makes a state machine of a typed "
        "class, and stands [on top of the node](#how-a-class-joins-a-node)."
    ),
    "coordination": (
        "The add-on for locks, elections, watches, queues and timers: their state machine, and "
        "their clients for Twisted, asyncio and threads."
    ),
    "sqlite": ("The add-on with the replicated SQLite database, and `raft sql`."),
    "tools": ("The add-on with `raft bench`, `raft chaos`, and the checker of histories."),
}
PLAIN_NODE = """
import os, sys
import raft

with open("node.toml", "w") as file:
    print('[node]', 'id = "a"', 'cluster = "c"', 'data_directory = "data"', sep="\\n", file=file)
    print('[listen]', file=file)
    for name in ("peers", "clients"):
        print(f'{name} = "unix:{os.getcwd()}/{name}"', file=file)
raft.make_node("node.toml").startService()
for name, module in sys.modules.items():
    if name.partition(".")[0] == "raft":
        print(module.__file__)
"""


def code_lines(path: Path) -> int:
    """Count the lines that are no docstring, comment or blank."""
    lines = dict(enumerate((text := path.read_text("utf-8")).splitlines(), 1))
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            for number in range(node.lineno, node.end_lineno + 1):
                lines.pop(number, None)
    return sum(each.strip()[:1] not in "#" for each in lines.values())


@cache
def sizes() -> dict[str, tuple[int, int]]:
    """Return the lines of each row of `JOBS`, and those in modules that a plain node imports."""
    with tempfile.TemporaryDirectory() as directory:
        command = [sys.executable, "-c", PLAIN_NODE]
        printed = subprocess.check_output(command, cwd=directory, text=True)
    loaded = {Path(each).resolve() for each in printed.splitlines()}
    found = dict.fromkeys(JOBS, (0, 0))
    for path in PACKAGE.rglob("*.py"):
        row = next((it for it in JOBS if path.relative_to(PACKAGE).parts[0] in it.split()), "")
        count = code_lines(path)
        found[row] = found[row][0] + count, found[row][1] + count * (path.resolve() in loaded)
    return found


def rounded(count: int) -> str:
    """Keep two digits, so that few changes of the code change the page."""
    return f"{float(f'{count:.2g}'):,.0f}"


def rows() -> Iterator[tuple[str, str, str, str]]:
    for names, (count, loaded) in sizes().items():
        share = "yes" if loaded > 0.75 * count else "a part" if loaded > 0.1 * count else "no"
        packages = ", ".join(f"`raft/{each}/`" for each in names.split()) or "the rest"
        yield packages, rounded(count), share, JOBS[names]


def summary() -> str:
    total, loaded = map(sum, zip(*sizes().values(), strict=True))
    return (
        f"Of {rounded(total)} lines of code, the Raft protocol in `raft/core/` has "
        f"{rounded(sizes()['core'][0])}, and does no I/O. A plain node loads {rounded(loaded)}: "
        "the protocol, and the service, storage and transport around it. The rest is clients, "
        "tools and optional state machines."
    )
