"""A replay of what real nodes have stored gives their results and their digest."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred, gatherResults

from raft import Numbering, RaftClient
from raft.coordination import Coordination, CoordinationMachine
from raft.machines.kv import KeyValueStore
from raft.machines.sqlite import SQLiteDatabase
from raft.node.service import RaftService
from raft.transport.ports import address_of
from tests.compat.stored_data import data_of
from tests.node.running import Nodes, outcome, until
from tests.replay.data import listing, replay, typed
from tests.replay.machines import Shelf, Tally, Till

pytestmark = pytest.mark.integration


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


async def alone(nodes: Nodes, machine: object) -> RaftService:
    node = nodes.start("a", machine)
    await node.set_configuration([nodes.member(node)])
    await node.when_leader()
    await until(lambda: node.replica.versions.active == node.replica.versions.newest)
    return node


async def replayed_alike(
    node: RaftService, machine: str, *words: object, notes: Sequence[str] = ()
) -> Any:
    """Stop the node, and see that a replay from each snapshot has its digest, changing nothing."""
    await node.stopService()
    data, last = Path(node.settings.data_directory), node.replica.last_applied
    before, file = listing(data), data.with_name("results.jsonl")
    ran = replay(data, machine, "--to", last, "--record", file, "--json", *words)
    assert (ran.code, ran.facts["digest"], ran.facts["notes"]) == (0, node.replica.digest, [*notes])
    assert ran.facts["committed_index"] >= last
    assert ran.facts["compared_snapshots"]
    for index in ran.facts["compared_snapshots"]:
        later = replay(
            data, machine, "--from", index + 1, "--to", last, "--compare", file, "--json"
        )
        assert (later.code, later.facts["digest"]) == (0, node.replica.digest)
        assert later.facts["compared_states"]
    assert listing(data) == before
    return ran.facts


@pytest_twisted.ensureDeferred
async def test_time_date_and_random_values_are_the_node_s(nodes: Nodes, tmp_path: Path) -> None:
    node = await alone(nodes, Tally())
    call = Numbering(await node.open_session()).next()
    drawn = [await node.write(["draw"], session=call)]
    await node.take_snapshot()
    drawn += [await node.write(["draw"], session=call), await node.write(["draw"])]
    await replayed_alike(node, "Tally")
    lines = map(json.loads, (tmp_path / "results.jsonl").read_bytes().splitlines())
    assert [each["result"] for each in lines if "result" in each][-3:] == drawn


@pytest_twisted.ensureDeferred
async def test_a_restore_and_a_recovery_are_replayed(nodes: Nodes, tmp_path: Path) -> None:
    node = await alone(nodes, KeyValueStore())
    await gatherResults([node.write(["set", str(n), {"n": n}]) for n in range(300)])
    client = RaftClient([address_of(node.client_port)])
    await client.backup(str(tmp_path / "backup"))
    await client.write(["delete", "7"])
    await client.close()
    await node.restore(str(tmp_path / "backup"), replace=True)
    await node.stopService()
    assert typed("recover", "--yes", "--force", tmp_path / "a").code == 0
    node = nodes.start("a")
    await node.when_leader()
    await node.write(["append", "list", 1])
    await node.take_snapshot()
    facts = await replayed_alike(node, "kv", "--query", '["get", "7"]')
    assert facts["answer"] == {"result": {"n": 7}}


@pytest_twisted.ensureDeferred
async def test_a_database_is_replayed_beside_the_node_s_own(nodes: Nodes, tmp_path: Path) -> None:
    node = await alone(nodes, SQLiteDatabase(tmp_path / "a" / "machine"))
    for sql in (
        'CREATE TABLE "a ""b" (n, at DEFAULT CURRENT_TIMESTAMP, twice AS (n * 2))',
        "CREATE TABLE w (k PRIMARY KEY) WITHOUT ROWID",
        "INSERT INTO w VALUES (CAST(x'ff' AS TEXT)), (x'ff')",
    ):
        await node.write(["execute", sql])
    for _ in range(2):
        insert = 'INSERT INTO "a ""b" (n) VALUES (?) RETURNING at'
        await gatherResults([node.write(["execute", insert, [n]]) for n in range(20)])
        await node.take_snapshot()
    await outcome(node.write(["execute", "INSERT INTO w VALUES (x'ff')"]))
    assert (await replayed_alike(node, "sqlite"))["refused"] == 1


@pytest_twisted.ensureDeferred
async def test_a_durable_class_is_replayed(nodes: Nodes) -> None:
    node = await alone(nodes, Till())
    await gatherResults([node.write(["sell", {"item": str(n), "price": n}]) for n in range(50)])
    await node.take_snapshot()
    await outcome(node.write(["refund", {"item": "none"}]))
    note = "The log of a Durable class holds rows, so no command was run again."
    facts = await replayed_alike(node, "Till", "--query", '["takings"]', notes=[note])
    assert facts["answer"] == {"result": sum(range(50))}


@pytest_twisted.ensureDeferred
async def test_the_coordination_machine_is_replayed_with_its_ticks(nodes: Nodes) -> None:
    node = await alone(nodes, CoordinationMachine())
    client = RaftClient([address_of(node.client_port)])
    async with Coordination(client) as coordination:
        await coordination.set("colour", "red")
        async with coordination.lock("report"):
            await node.take_snapshot()
        await coordination.queue("mail").put("letter")
    await client.close()
    await replayed_alike(node, "coordination")


@pytest_twisted.ensureDeferred
async def test_snapshots_without_a_digest_give_that_of_a_node(nodes: Nodes, tmp_path: Path) -> None:
    data_of("kv", tmp_path).chmod(0o700)
    node = nodes.start("kv")
    await node.when_leader()
    await node.write(["append", "numbers", 40])
    await replayed_alike(node, "kv")
    assert node.replica.rolling.origin


@pytest_twisted.ensureDeferred
async def test_the_node_s_file_names_directory_machine_and_keys(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await alone(nodes, Tally())
    await node.write(["add", "a", 2])
    await node.stopService()
    monkeypatch.setattr("sys.path", list(sys.path))
    (tmp_path / "beside_the_file.py").write_text("from tests.replay.machines import Tally\n")
    (config := tmp_path / "node.toml").write_text(
        '[node]\nid = "a"\ncluster = "c"\ndata_directory = "a"\nmachine = "beside_the_file:Tally"\n'
        '[listen]\npeers = "tcp:1:interface=127.0.0.1"\nclients = "tcp:2:interface=127.0.0.1"\n'
        '[encryption]\nkey_file = "data.keys"\n'
    )
    config.chmod(0o600)
    assert typed("keys", "new", tmp_path / "data.keys").code == 0
    assert typed("keys", "rewrite", "--config", config).code == 0
    assert typed("replay", "--config", config, "--query", '"a"').out == "2\n"
    other = typed("replay", "--config", config, "--machine", "kv", "--json")
    assert other.facts["refused"] == 1


@pytest_twisted.ensureDeferred
async def test_an_earlier_state_of_a_class_is_saved_as_a_backup(nodes, tmp_path):
    node = await alone(nodes, Shelf())
    await node.write(["put", {"number": 1, "title": "right"}])
    await node.take_snapshot()
    index = node.replica.last_applied
    await node.write(["put", {"number": 1, "title": "wrong"}])
    await node.stopService()
    data, file = tmp_path / "a", tmp_path / "earlier.backup"

    ran = replay(data, "Shelf", "--to", index, "--save", file)
    assert (ran.code, "raised" in ran.out) == (0, False)
    assert f"agrees with the node's snapshot at entry {index}" in ran.out
    assert typed("data", "get", "books", 1, "--backup", file).out == '"right"\n'

    saved = file.read_bytes()
    for path, said in (file, "exists"), (data / "x", "in the data directory"):
        refused = replay(data, "Shelf", "--save", path)
        assert refused.code
        assert said in refused.err
    assert file.read_bytes() == saved
