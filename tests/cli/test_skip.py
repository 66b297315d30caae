"""`raft skip`: what it shows, what it refuses, and what it asks for."""

from __future__ import annotations

from typing import Any

import click
import pytest
from twisted.internet.defer import Deferred, fail, succeed

from raft.cli import main, skip
from raft.cli.cluster_options import Cluster
from raft.cli.skip import SkipPlan, describe_plan
from raft.errors import NotFound, Timeout

A, B, C = (f"tcp:127.0.0.1:{8000 + number}" for number in (1, 2, 3))


class Asked:
    """Stands in for a client of three nodes."""

    def __init__(self) -> None:
        self.entry: dict[str, object] = {
            "index": 57,
            "term": 3,
            "kind": "command",
            "size_bytes": 21,
            "command": ["set", "poison", 1],
        }
        self.applied = {A: 56, B: 0, C: 12}
        self.checkpoints = {A: 56, B: 0, C: 0}
        self.silent: set[str] = set()
        self.skipped: list[int] = []
        self.timeouts: list[float] = []
        self.error: Exception | None = None

    def get_entry(self, index: int, timeout: float) -> Deferred[dict[str, object]]:
        assert timeout > 0
        self.timeouts.append(timeout)
        return succeed(self.entry) if index == 57 else fail(NotFound(f"entry {index} is not"))

    def status(self, address: str = A) -> dict[str, Any]:
        if address in self.silent:
            raise Timeout()
        id = {A: "a", B: "b", C: "c"}[address]
        indexes = {
            "last_applied": self.applied[address],
            "checkpoint_index": self.checkpoints[address],
        }
        return {"id": id, **indexes, "skipped": self.skipped, "members": []}

    def skip(self, index: int, timeout: float) -> Deferred[int]:
        self.skipped.append(index)
        return fail(self.error) if self.error else succeed(61)

    def run(self, cluster: Cluster, work: Any) -> int:
        assert cluster.endpoints == (A, B, C)
        ended: list[Any] = []
        Deferred.fromCoroutine(work(self)).addBoth(ended.append)
        if isinstance(ended[0], int):
            return ended[0]
        ended[0].raiseException()
        raise AssertionError


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> Asked:
    made = Asked()
    monkeypatch.setattr(skip, "run", made.run)
    monkeypatch.setattr("raft.blocking.BlockingClient.status", made.status)
    return made


def typed(*arguments: str) -> int:
    return main.run(["skip", *arguments, "-e", A, "-e", B, "-e", C])


def test_it_shows_the_entry_and_skips_it(asked: Asked, capsys: pytest.CaptureFixture[str]) -> None:
    assert typed("57", "--yes") == 0
    assert capsys.readouterr().out.splitlines() == [
        'Entry 57 of term 3 is a command of 21 bytes: ["set", "poison", 1]',
        (
            "This command is permanently lost on every node. A client that retries it gets an "
            "error, but stop any program that would send it anew, such as a worker that repeats "
            "its work."
        ),
        "Entry 57 is skipped, as recorded in entry 61. Restart the nodes without --hold.",
    ]
    assert asked.skipped == [57]


def test_a_dry_run_does_nothing(asked: Asked, capsys: pytest.CaptureFixture[str]) -> None:
    assert typed("57", "--dry-run") == 0
    assert capsys.readouterr().out.endswith("Nothing was done.\n")
    assert asked.skipped == []


def test_without_yes_it_asks_and_where_nobody_can_answer_it_refuses(
    asked: Asked, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert typed("57") == 1
    assert "--dry-run, then pass --yes" in capsys.readouterr().err
    monkeypatch.setattr("sys.stdin.isatty", lambda: True, raising=False)
    monkeypatch.setattr("click.confirm", lambda request, err: False)
    assert typed("57") == 1
    assert capsys.readouterr().out.endswith("Nothing was done.\n")

    def interrupted(request: str, err: bool) -> bool:
        raise click.Abort

    monkeypatch.setattr("click.confirm", interrupted)
    assert typed("57") == 1
    assert asked.skipped == []
    monkeypatch.setattr("click.confirm", lambda request, err: True)
    assert typed("57") == 0
    assert asked.skipped == [57]


def test_where_a_server_has_applied_it_only_force_helps(
    asked: Asked, capsys: pytest.CaptureFixture[str]
) -> None:
    """SM2: there it is no poison, and that server would stop."""
    asked.applied[B] = 57
    assert typed("57", "--yes") == 1
    assert "raft: Entry 57 was already applied by b:" in (capsys.readouterr().err)
    assert asked.skipped == []
    assert typed("57", "--yes", "--force") == 0
    assert asked.skipped == [57]


def test_a_checkpoint_shows_that_a_held_node_has_applied_it(asked, capsys):
    asked.checkpoints[C] = 57
    assert typed("57", "--yes") == 1
    assert "already applied by c:" in capsys.readouterr().err


def test_a_second_skip_says_that_it_is_done(asked, capsys):
    assert (typed("57", "--yes"), typed("57", "--yes")) == (0, 1)
    assert "is skipped already" in capsys.readouterr().err


def test_who_does_not_answer_is_named(asked: Asked, capsys: pytest.CaptureFixture[str]) -> None:
    asked.silent.add(C)
    assert typed("57", "--dry-run") == 0
    assert f"No answer came from {C}" in capsys.readouterr().out


def test_what_is_not_there_or_not_done_is_one_line(
    asked: Asked, capsys: pytest.CaptureFixture[str]
) -> None:
    assert typed("58", "--yes", "-t", "0.000001") == 1
    assert capsys.readouterr().err.startswith("raft: ")
    assert typed("0", "--yes") == 2
    asked.error = Timeout()
    assert typed("57", "--yes") == 1
    assert capsys.readouterr().err.count("\n") == 2


def test_the_last_attempt_to_find_an_entry_has_time_for_its_answer(asked, capsys):
    assert typed("58", "--yes", "-t", "0.4") == 1
    assert (
        "raft: Not found: entry 58 is not. Check the index and that a majority"
        in capsys.readouterr().err
    )
    assert len(asked.timeouts) == 1


def test_long_commands_are_shown_in_part(asked: Asked, capsys: pytest.CaptureFixture[str]) -> None:
    asked.entry |= {"command": "x" * 5000, "kind": "session_command"}
    assert typed("57", "--dry-run") == 0
    line = capsys.readouterr().out.splitlines()[0]
    assert line.startswith("Entry 57 of term 3 is a command in a session of 21 bytes: ")
    assert line.endswith("x...")
    assert len(line) < 300


def test_the_skip_of_a_timer_says_how_to_resume_it():
    entry = {"index": 7, "kind": "command", "command": ["$timer", "expiry"]}
    assert "raft timers resume" in describe_plan(SkipPlan(entry, ()))[1]
