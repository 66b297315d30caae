"""A `Durable` class under twistd, with the commands that an operator types."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import pytest
import pytest_twisted

from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(180)]

FIRST = """
import time
from attrs import Factory, define
from raft.objects import Durable, Table, command, migration, query

@define
class App(Durable):
    rows: Table[int, int] = Factory(Table)

    @command
    def fill(self, first: int, end: int) -> None:
        self.rows.update((each, each) for each in range(first, end))

    @command
    def later(self, name: str, seconds: float) -> None:
        self.start_timer(name, seconds, self.share, name)

    @command
    def share(self, name: str) -> None:
        self.enqueue("shares", 60 // len(self.rows))

    @query
    def row(self, key: int) -> int:
        return self.rows[key]
"""
SECOND = """
    @migration(2)
    def divide(self) -> None:
        for key, row in self.rows.items():
            time.sleep(0.004)
            self.rows[key] = 1000 // {divisor}
"""


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    (tmp_path / "app.py").write_text(FIRST)
    paths = [str(tmp_path), *filter(None, [os.environ.get("PYTHONPATH")])]
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(paths))
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    cluster = ProcessCluster(tmp_path / "nodes", machine="app:App")
    monkeypatch.setenv("RAFT_ENDPOINTS", ",".join(cluster.addresses))
    yield cluster
    cluster.destroy()


def raft(*words, code=0):
    texts = [each if isinstance(each, str | Path) else json.dumps(each) for each in words]
    command = [Path(sys.executable).with_name("raft"), *texts]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest_twisted.ensureDeferred
async def test_an_operator_handles_timers_locks_and_queues(cluster):
    leader = await cluster.start()
    for name, seconds in (("failing", 0), ("waiting", 600)):
        raft("write", ["later", {"name": name, "seconds": seconds}])
    failing, waiting = json.loads(raft("timers", "list", "--json"))
    assert (failing["error"], 500 < waiting["seconds"] <= 600) == ("ZeroDivisionError", True)
    assert " min " in raft("timers", "list")
    assert "waiting" not in raft("timers", "list", "--failing")
    assert "There may be more" in raft("timers", "list", "--json", "--limit", "1")
    assert "raft timers list --failing" in raft("status")

    raft("write", ["fill", {"first": 0, "end": 3}])
    raft("timers", "resume", "failing")
    raft("timers", "cancel", "waiting")
    assert "there is no timer waiting" in raft("timers", "cancel", "waiting", code=1)
    assert json.loads(raft("timers", "list", "--json")) == []
    assert "shares" in raft("coordination", "queues")
    raft("write", ["later", {"name": "n" * 200, "seconds": 600}])
    assert raft("timers", "list").count("n" * 200) == 1
    assert raft("timers", "list", "--json").count("n" * 200) == 2
    assert raft("lock", "import", "--", "echo", "locked") == "locked\n"

    await cluster.stop()
    report = raft("replay", "--config", cluster.node(leader).config_path)
    assert "no command was run again" in report


@pytest_twisted.ensureDeferred
async def test_a_migration_can_be_tried_first_and_a_long_one_costs_no_election(cluster, tmp_path):
    await cluster.start()
    raft("write", ["fill", {"first": 0, "end": 1000}])
    await cluster.stop()
    replay = "replay", "--config", cluster.node("node1").config_path, "--migrate"
    second = FIRST.replace("(Durable)", "(Durable, version=2)") + SECOND
    (tmp_path / "app.py").write_text(second.format(divisor="row"))
    assert "would not happen: ZeroDivisionError" in raft(*replay, code=1)
    (tmp_path / "app.py").write_text(second.format(divisor="__import__('sys').exit()"))
    assert "would not happen: SystemExit" in raft(*replay, code=1)
    is_recent = f"(self.context.date.timestamp() > {time.time()})"
    (tmp_path / "app.py").write_text(second.format(divisor=is_recent))
    assert "The switch to this code succeeds" in raft(*replay)

    (tmp_path / "app.py").write_text(second.format(divisor="(row + 1)"))
    for node in cluster.nodes.values():
        text = node.config_path.read_text()
        node.config_path.write_text(text.replace("[node]\n", '[node]\nupgrades = "manual"\n'))
    leader = await cluster.start()
    for id in cluster.nodes:
        await cluster.until(partial(cluster.status, id), 30, "no answer", [])
    term = (await cluster.status(leader))["term"]
    raft("upgrade", "finalize", "--timeout", "30")
    assert raft("read", ["row", {"key": 1}], "--timeout", "30") == "500\n"
    assert (await cluster.status(leader))["term"] == term

    await cluster.stop()
    assert "No switch is waiting" in raft(*replay)


LENIENT = """
from zope.interface import implementer
from raft import IStateMachine

@implementer(IStateMachine)
class App:
    count = 0
    def apply(self, command, context): self.count += 1; return True
    def query(self, query): return self.count
    def snapshot(self): return [b"%d" % self.count]
    def restore(self, chunks): self.count = int(b"".join(chunks))
"""


@pytest_twisted.ensureDeferred
async def test_no_command_for_timers_reaches_a_machine_that_answers_any_query(cluster, tmp_path):
    (tmp_path / "app.py").write_text(LENIENT)
    await cluster.start()
    for verb in ("cancel", "resume"):
        assert "runs a Durable class" in raft("timers", verb, "x", code=1)
    assert raft("read", ["count"]).strip() == "0"
