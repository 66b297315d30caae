"""The checks that a cluster must pass after all faults have been healed."""

from __future__ import annotations

import json
import re
import sys
import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.utils import getProcessOutputAndValue

from raft.client import RaftClient
from raft.errors import RaftError
from raft.interfaces import Value
from raft.testing.processes import NodeProcess, Status
from raft.tools.chaos.clients import ClientRecords
from raft.tools.chaos.stage import Stage

PAGE: Final = 10_000
READ_SECONDS: Final = 20.0
DESCRIPTORS: Final = 48
"""The most descriptors that a node without clients needs for its log, listeners and peers."""

DESCRIPTORS_SECONDS: Final = 15.0
CHECK_SECONDS: Final = 60
IDLE_OPERATIONS: Final = 20
"""A client that started this many operations in a run must have had at least one succeed."""

DIFFERING: Final = 3
"""How often nodes at the same index must show different digests before that is a violation."""

_FORBIDDEN = re.compile(
    r"^.*(Traceback \(most recent call last\)|InvariantViolated|Unhandled error).*$", re.MULTILINE
)


async def found_under(client: RaftClient, prefix: str) -> dict[str, Value]:
    """Return all pairs whose key begins with `prefix`, reading them page by page.

    Raises:
        RaftError: they cannot be read.
    """
    found: dict[str, Value] = {}
    last: list[Value] = []
    while True:
        pairs: Any = await client.read(["scan", prefix, PAGE, *last], READ_SECONDS)
        if not pairs:
            return found
        found.update(pairs)
        last = [pairs[-1][0]]


async def equal(stage: Stage, seconds: float) -> list[str]:
    """Wait until all nodes report the same last index, applied index and digest.

    Returns [], or a list with one violation if their digests keep differing or `seconds` pass.
    """
    deadline, differing = time.monotonic() + seconds, 0
    while True:
        statuses = await stage.cluster.statuses(stage.cluster.nodes)
        states = {id: _state(status) for id, status in statuses.items()}
        applied = {state[:2] for state in states.values() if state is not None}
        if None not in states.values() and len(applied) == 1:
            if len(set(states.values())) == 1:
                return []
            differing += 1
        if differing >= DIFFERING or time.monotonic() > deadline:
            told = ", ".join(f"{id} {state or 'silent'}" for id, state in states.items())
            return [f"the nodes are not equal: {told} (applied, last, digest)"]
        await stage.sleep(0.1)


def _state(status: Status | None) -> tuple[object, object, object] | None:
    if status is None:
        return None
    return status["last_applied"], status["last_index"], status["digest"]


async def kept(client: RaftClient, records: ClientRecords) -> list[str]:
    """Read a phase's keys, and return a violation for each that contradicts a write's outcome."""
    try:
        found = await found_under(client, records.prefix)
    except RaftError as error:
        return [f"the keys of {records.phase} cannot be read: {error!r}"]
    return records.differences(found)


def idle(asked: Counter[str], done: Counter[str]) -> list[str]:
    """Return a violation for each client that had no success in `IDLE_OPERATIONS` or more tries.

    Such a client has tested nothing. `asked` and `done` count the started and successful
    operations.
    """
    return [
        f"client {name} started {count} operations, and none succeeded"
        for name, count in sorted(asked.items())
        if count >= IDLE_OPERATIONS and not done[name]
    ]


@define
class CheckedHistory:
    """The result of `raft check` for one history."""

    verdict: str
    operations: int = 0
    text: str = ""


async def checked(history: Path, picture: Path) -> CheckedHistory:
    """Check a history file with `raft check` in another process, and return the verdict.

    A counterexample is drawn to the SVG file `picture`. The verdict is "bad" if the check could not
    run.
    """
    if not history.exists():
        return CheckedHistory("bad", 0, "no client wrote a history file")
    command = ["-c", "from raft.cli.main import main; main()", "check", str(history)]
    command += ["--budget", f"{CHECK_SECONDS}s", "--svg", str(picture), "--json"]
    out, err, code = await getProcessOutputAndValue(sys.executable, command, env=None)
    if code > 2:
        return CheckedHistory("bad", 0, err.decode("utf-8", "replace").strip())
    told = json.loads(out)
    text = f"key {told['key']!r}, see {picture}" if told["key"] is not None else ""
    return CheckedHistory(told["verdict"], told["operations"], text)


@define
class Logs:
    """Scans the nodes' logs for errors, and remembers how far each has been read."""

    _seen: dict[Path, int] = Factory(dict)

    def complaints(self, nodes: Iterable[NodeProcess]) -> list[str]:
        """Return a violation for each new log line that shows a traceback or an internal error."""
        found = []
        for node in nodes:
            text = node.log
            start = self._seen.get(node.log_path, 0)
            self._seen[node.log_path] = len(text)
            found += [
                f"{node.log_path.name} says: {match[0].strip()[:200]}"
                for match in _FORBIDDEN.finditer(text, start)
            ]
        return found


async def descriptors_are_few(stage: Stage) -> list[str]:
    """Return a violation for each node that keeps more than `DESCRIPTORS` descriptors open.

    It waits up to `DESCRIPTORS_SECONDS` for the counts to fall. Call it after the clients have
    closed.
    """
    deadline = time.monotonic() + DESCRIPTORS_SECONDS
    while True:
        counts = {
            node.id: descriptor_count(node.process.pid)
            for node in stage.cluster.nodes.values()
            if node.running and node.process is not None
        }
        many = [
            f"{id} has {count} open file descriptors"
            for id, count in counts.items()
            if count > DESCRIPTORS
        ]
        if not many or time.monotonic() > deadline:
            return many
        await stage.sleep(0.2)


def descriptor_count(pid: int) -> int:
    """Return the number of open descriptors of a process, or 0 if it cannot be determined."""
    try:
        return sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return 0


def resident_bytes(pid: int) -> int:
    """Return the resident memory of a process, or 0 if it cannot be determined."""
    try:
        text = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return 0
    found = re.search(r"^VmRSS:\s+(\d+) kB", text, re.MULTILINE)
    return int(found[1]) * 1024 if found else 0
