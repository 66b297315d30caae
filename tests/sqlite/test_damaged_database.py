"""V7: damage in a SQLite database stays on its node, and that node can repair it."""

from __future__ import annotations

import pytest

from raft.cli.all_nodes import Row
from raft.cli.status import _divergence_texts, problems_in
from raft.errors import BadBackup, NodeStopped, StateMachineFailed, Timeout
from raft.sqlite.damage import PageCheck
from tests.sqlite.sqlite_damage import (
    COUNT,
    HEADER,
    INDEX,
    NOTES,
    ROW,
    Databases,
    backup_with,
    zero_page,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path):
    with Databases(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def alone(tmp_path):
    with Databases(tmp_path, nodes=1) as cluster:
        yield cluster


def small_query(cluster, _):
    assert cluster.read(["query", "SELECT text FROM archive WHERE id = 1500"])["rows"]


def long_query(cluster, _):
    assert cluster.read(["query", "SELECT count(upper(text)) FROM archive"])["rows"] == [[3000]]


def command(cluster, _):
    assert cluster.write(["execute", "UPDATE archive SET text = text || '!'"])["changes"] == 3000


def snapshot(cluster, id):
    with pytest.raises(NodeStopped, match="is damaged"):
        cluster.run(cluster.nodes[id].take_snapshot())
    assert cluster.nodes[id].context.server.snapshot_index == 0


def backup(cluster, id):
    with pytest.raises(NodeStopped, match="is damaged"):
        cluster.run(cluster.nodes[id].backup(str(cluster.path / "backup")))
    assert not list(cluster.path.glob("backup*"))


def checksum(cluster, _):
    cluster.nodes[cluster.leader].components.integrity.row_checks._marked_at -= 3600


@pytest.mark.parametrize(
    ("role", "meet"),
    [("leader", each) for each in (small_query, long_query, command, snapshot, backup, checksum)]
    + [("follower", each) for each in (command, snapshot, checksum)],
)
def test_a_node_that_meets_damage_stops_alone_and_the_others_name_it(cluster, role, meet):
    cluster.damage(id := getattr(cluster, role))
    meet(cluster, id)
    cluster.advance(5)
    assert list(cluster.failures()) == [id]
    assert cluster.nodes[id].is_set_aside
    assert "repair = true" in cluster.nodes[id].status()["failure"]
    assert cluster.kinds(cluster.leader) == [("damaged-database", id)]
    assert cluster.read(COUNT)["rows"] == [[3000]]


def test_a_backup_comes_from_a_healthy_node(cluster, tmp_path):
    cluster.damage(id := cluster.leader)
    cluster.write(["execute", "INSERT INTO other VALUES (1)"])
    assert cluster.run(cluster.caller.backup(str(tmp_path / "backup"))).meta.server_id != id
    cluster.run(cluster.caller.restore(str(tmp_path / "backup"), replace=True))
    assert cluster.read(COUNT)["rows"] == [[3000]]


def test_a_damaged_node_stays_out_until_it_is_repaired_and_then_catches_up(cluster):
    cluster.damage(id := cluster.follower)
    snapshot(cluster, id)
    cluster.write(["execute", "DELETE FROM archive WHERE id > 2000"])
    with pytest.raises(StateMachineFailed, match=r"sqlite is damaged \(.*repair = true"):
        cluster.install(id)
    cluster.repair(id)
    assert cluster.problems() == []
    assert cluster.run(cluster.nodes[id].read(COUNT, retry=True))["rows"] == [[2000]]
    assert list(cluster.path.glob(f"{id}/damaged-1/*.sqlite"))


@pytest.mark.parametrize("text", [ROW, INDEX, HEADER, NOTES])
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_the_only_voter_finds_damage_at_its_start_and_loses_no_write(alone, text, has_snapshot):
    if has_snapshot:
        alone.run(alone.nodes["n1"].take_snapshot())
    alone.write(["execute", "DELETE FROM archive WHERE id > 2000"])
    path = alone.nodes["n1"].replica.machine.path
    alone.crash("n1")
    zero_page(path, text)
    try:
        alone.restart("n1")
    except StateMachineFailed as error:
        failure = error
    else:
        alone.advance(3)
        failure = alone.nodes["n1"].failure
    assert "is damaged" in str(failure)
    alone.repair("n1")
    assert alone.read(COUNT)["rows"] == [[2000]]


def test_an_idle_node_searches_every_hour_and_the_status_gives_the_remedy(alone):
    alone.damage("n1", INDEX)
    alone.advance(5)
    assert not alone.failures()
    alone.nodes["n1"].components.self_check._damage._due -= 3600
    alone.advance(2)
    rows = [Row("a:1", "n1", alone.nodes["n1"].status())]
    assert [each["kind"] for each in problems_in(rows)] == ["damaged-database"]
    assert _divergence_texts(rows) == []
    with pytest.raises(Timeout, match="is damaged"):
        alone.run(alone.caller.read(COUNT, 1))


@pytest.mark.parametrize("text", [ROW, INDEX, HEADER])
def test_a_backup_with_a_damaged_page_is_not_restored(cluster, tmp_path, text):
    with pytest.raises(BadBackup, match="its database is damaged"):
        cluster.run(cluster.caller.restore(str(backup_with(tmp_path, damage=text)), replace=True))
    cluster.advance(3)
    assert not cluster.failures()
    assert not list(tmp_path.glob("*/*.tmp*"))
    assert cluster.read(COUNT)["rows"] == [[3000]]


def test_damage_that_an_earlier_leader_has_let_in_is_found(alone, tmp_path, monkeypatch):
    monkeypatch.setattr("raft.sqlite.damage.check_backup", lambda _: None)
    alone.run(alone.caller.restore(str(backup_with(tmp_path, damage=ROW)), replace=True))
    alone.until(alone.failures, 3)


def test_what_sql_can_cause_is_no_damage(alone, tmp_path):
    """It would be the same on every node, and stop them all."""
    odd = backup_with(
        tmp_path,
        "CREATE TABLE odd (a, b AS (a), c CHECK (c > 0)); INSERT INTO odd (a, c) VALUES ('{', 1)",
        "PRAGMA writable_schema = ON",
        "UPDATE sqlite_schema SET sql = replace(sql, '''key''', '''other''')",
        "UPDATE sqlite_schema SET sql = replace(sql, 'AS (a)', 'AS (json(a)) NOT NULL')",
        "UPDATE sqlite_schema SET sql = replace(sql, 'c > 0', 'c > raft_random()')",
    )
    alone.run(alone.caller.restore(str(odd), replace=True))
    alone.advance(3)
    alone.run(alone.nodes["n1"].take_snapshot())
    assert not alone.failures()


def test_a_cancelled_check_neither_passes_nor_finds_damage(alone):
    check = PageCheck(alone.nodes["n1"].replica.machine.path)
    check.cancel()
    with pytest.raises(InterruptedError):
        check.run()
    check.cancel()
