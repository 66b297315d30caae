"""Leaders killed under load: nothing acknowledged is lost, and no answer was ever wrong."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from raft.client import RaftClient
from raft.errors import NotApplied, OutcomeUnknown, RaftError, Timeout
from raft.testing.ledger import Ledger, read_everything
from raft.testing.processes import ProcessCluster
from raft.tools.chaos.clients import ClientGroup, ClientRecords
from raft.tools.chaos.verdict import checked, kept

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(200)]

Connect = Callable[..., RaftClient]
CLIENTS = 4
UNHEARD_SECONDS = 0.1
"""For so long a leader may believe that it leads while nobody hears it."""


async def wait_until_all_are_equal(cluster: ProcessCluster) -> None:
    assert len(await cluster.wait_until_equal(1)) == len(cluster.nodes)


@pytest.mark.parametrize(
    "kills", [pytest.param(3, marks=pytest.mark.quick), pytest.param(10, marks=pytest.mark.deep)]
)
@pytest_twisted.ensureDeferred
async def test_nothing_acknowledged_is_lost_when_the_leader_is_killed_again_and_again(
    shared: ProcessCluster, connect: Connect, tmp_path: Path, kills: int
) -> None:
    """S1, S4, sc-P1: what one client was told holds for all, whichever leaders are killed."""
    from twisted.internet import reactor

    notes, history = (
        ClientRecords(f"failover{kills}", tmp_path / "acknowledged"),
        tmp_path / "history.jsonl",
    )
    crowd = ClientGroup(
        shared.client, shared.addresses, CLIENTS, notes, history, random.Random(1), leases=False
    )
    crowd.start(reactor)
    try:
        for kill in range(kills):
            await progress(shared, crowd)
            leader = await shared.wait_for_leader()
            first, second = (id for id in shared.nodes if id != leader)
            match kill % 3:
                case 1:
                    # One follower is behind; it must not lead before it has caught up.
                    shared.pause(first)
                    await progress(shared, crowd)
                    shared.kill(leader)
                    shared.resume(first)
                case 2:
                    # Nobody has what the leader takes last; it must not be acknowledged. A mere
                    # pause would not do: what is sent meanwhile waits in the followers' sockets.
                    shared.kill(first)
                    shared.kill(second)
                    await deferLater(reactor, UNHEARD_SECONDS)
                    shared.kill(leader)
                    shared.node(first).start()
                    shared.node(second).start()
                case _:
                    shared.kill(leader)
            await shared.wait_for_leader(other_than=leader)
            await progress(shared, crowd)
            await shared.restart(leader)
    finally:
        await crowd.stop()
    await wait_until_all_are_equal(shared)
    assert notes.violations == []
    assert len(notes.acknowledged) >= kills
    assert await kept(connect(shared), notes) == []
    judgement = await checked(history, tmp_path / "history.svg")
    assert judgement.verdict == "linearizable", judgement.text


async def progress(cluster: ProcessCluster, crowd: ClientGroup) -> None:
    """Wait until each client has completed another operation; one of them only writes."""
    done, before = crowd.records.done, crowd.records.done.copy()

    async def all_went_on() -> bool:
        return all(done[worker.name] > before[worker.name] for worker in crowd.workers)

    await cluster.until(all_went_on, 20.0, "a client has completed no operation")


@pytest_twisted.ensureDeferred
async def test_nothing_acknowledged_is_lost_when_all_are_killed_at_once(
    shared: ProcessCluster, connect: Connect
) -> None:
    """S2, sc-E22, sc-P1, sc-U6: what a majority has saved survives the loss of every process."""
    client = connect(shared)
    ledger = Ledger()
    for start in range(0, 3000, 500):
        writes = [
            Deferred.fromCoroutine(ledger.write(client, f"key {number}", number))
            for number in range(start, start + 500)
        ]
        await gatherResults(writes)
    # These are on their way when the processes end.
    late = [
        Deferred.fromCoroutine(ledger.write(client, f"late {number}", number))
        for number in range(500)
    ]
    await deferred_turns(3)
    for id in shared.nodes:
        shared.node(id).signal(9)
    for id in shared.nodes:
        shared.kill(id)
    await gatherResults(late)
    assert len(ledger.acknowledged) >= 3000
    await shared.start()
    await wait_until_all_are_equal(shared)
    found = await read_everything(client, 10.0)
    own = {key: value for key, value in found.items() if key.startswith(("key ", "late "))}
    assert list(ledger.differences(own)) == []


async def deferred_turns(count: int) -> None:
    from twisted.internet import reactor

    for _ in range(count):
        await deferLater(reactor, 0)


@pytest_twisted.ensureDeferred
async def test_a_ledger_tells_every_difference() -> None:
    """The comparison above is worth something: each kind of difference is seen."""

    class RecordedAnswers:
        def __init__(self, outcome: object) -> None:
            self.outcome = outcome

        def write(self, command: Any, timeout: float | None = None) -> Deferred[object]:
            deferred: Deferred[object] = Deferred()
            if isinstance(self.outcome, RaftError):
                deferred.errback(self.outcome)
            else:
                deferred.callback(self.outcome)
            return deferred

    ledger = Ledger()
    outcomes = {"a": None, "b": OutcomeUnknown(), "c": NotApplied(), "d": Timeout(True)}
    for key, outcome in outcomes.items():
        assert await ledger.write(RecordedAnswers(outcome), key, 1) == (outcome is None)  # type: ignore[arg-type]
    assert ledger.count == 4
    assert list(ledger.differences({"a": 1})) == []
    assert list(ledger.differences({"a": 1, "b": 1, "d": 1})) == []
    assert list(ledger.differences({})) == ["the acknowledged 'a' is lost"]
    assert list(ledger.differences({"a": 2})) == ["'a' is 2, but 1 was acknowledged"]
    assert list(ledger.differences({"a": 1, "c": 1})) == [
        "'c' is present, although its write was definitely not applied"
    ]
    assert list(ledger.differences({"a": 1, "b": 2})) == ["'b' is 2, which no client wrote"]
