"""The verdict of `raft member can-stop`, and what a waiting command says."""

import subprocess
import sys
import threading
import time
from unittest.mock import Mock

import pytest

from raft.blocking import BlockingClient
from raft.cli import can_stop, main, waiting
from raft.cli.all_nodes import Row
from raft.cli.cluster_options import Cluster
from raft.cli.member import _has_replaced
from raft.errors import NotFound, Refused
from raft.ops.problems import LOST_HOSTS
from raft.testing import InProcessCluster
from raft.testing.processes import ProcessCluster
from tests.integration.load import without_members
from tests.node.deployment import Adder


def rows_of(cluster):
    return [
        Row(id, id, cluster.nodes[id].status()) if id in cluster.nodes else Row(id, id, None, "no")
        for id in cluster._disks
    ]


def stoppable(cluster):
    rows = rows_of(cluster)
    return [row.id for row in rows if not can_stop.reason_to_keep(rows, row.id)]


def follower_of(cluster):
    return next(id for id in cluster.nodes if id != cluster.leader)


@pytest.mark.parametrize("fault", ["crash", "cut_off"])
def test_with_one_of_three_gone_only_that_one_can_be_stopped(fault):
    with InProcessCluster(Adder) as cluster:
        cluster.advance(3)
        assert stoppable(cluster) == ["n1", "n2", "n3"]
        getattr(cluster, fault)(id := follower_of(cluster))
        cluster.advance(0 if fault == "crash" else 2)
        assert stoppable(cluster) == [id]
        assert id in can_stop.reason_to_keep(rows_of(cluster), cluster.leader)


def test_five_voters_spare_two():
    with InProcessCluster(Adder, nodes=5) as cluster:
        cluster.advance(3)
        cluster.crash(first := follower_of(cluster))
        assert len(stoppable(cluster)) == 5
        cluster.crash(second := follower_of(cluster))
        assert stoppable(cluster) == [first, second]


def test_a_voter_that_lags_and_a_change_of_members_forbid_a_stop():
    with InProcessCluster(Adder) as cluster:
        cluster.advance(3)
        rows, id = rows_of(cluster), follower_of(cluster)
        (led,) = (row.status for row in rows if row.leads)
        assert "not caught up" in can_stop.reason_to_keep(rows, id, led["commit_index"] + 1)
        next(each for each in led["members"] if each["id"] == id)["behind_seconds"] = 5
        assert f"{id} has not caught up" in can_stop.reason_to_keep(rows, led["id"])
        led["joint"] = True
        assert can_stop.reason_to_keep(rows, id) == "the members are being changed"


@pytest.mark.parametrize(("engine", "stoppable_count"), [("3.40.1", 0), ("3.54.0", 3)])
def test_a_divergence_forbids_a_stop_unless_an_upgrade_of_sqlite_may_end_it(
    engine, stoppable_count
):
    with InProcessCluster(Adder) as cluster:
        cluster.advance(3)
        rows = rows_of(cluster)
    for row in rows:
        row.status["disputed"] = [["n1"], ["n2"], ["n3"]]
        for member in row.status["members"]:
            member["engine"] = engine if member["id"] == "n1" else "3.40.1"
    reasons = [can_stop.reason_to_keep(rows, row.id) for row in rows]
    assert reasons.count("") == stoppable_count
    assert all("the nodes' data differ" in each for each in reasons if each)


def test_what_no_wait_can_change_fails_at_once():
    with InProcessCluster(Adder, nodes=1) as cluster:
        with pytest.raises(NotFound, match="members are n1"):
            can_stop.reason_to_keep(rows_of(cluster), "n2")
        with pytest.raises(Refused, match="no majority without n1"):
            can_stop.reason_to_keep(rows_of(cluster), "n1")


def test_the_command_waits_and_says_why(monkeypatch, capsys, tmp_path):
    with InProcessCluster(Adder) as cluster:
        cluster.crash(id := follower_of(cluster))

        def gather(_):
            cluster.advance(1)
            return rows_of(cluster)

        monkeypatch.setattr(can_stop, "gather", gather)
        # Other threads of this process must keep the real `sleep`.
        own_time = Mock(wraps=time, sleep=lambda _: id in cluster.nodes or cluster.restart(id))
        monkeypatch.setattr(can_stop, "time", own_time)
        words = ["member", "can-stop", cluster.leader, "-e", f"unix:{tmp_path}/node"]
        assert main.run(words) == 1
        assert f"do not stop {cluster.leader}: " in capsys.readouterr().err
        assert main.run([*words, "--wait", "30"]) == 0
        out, err = capsys.readouterr()
        assert (f"{id} does not answer" in err, out) == (True, f"{words[2]} can be stopped.\n")


def test_the_cause_of_a_wait_is_that_of_the_cluster():
    with InProcessCluster(Adder) as cluster:
        assert waiting.obstacle(rows_of(cluster)) == ""
        cluster.crash(follower_of(cluster))
        cluster.crash(cluster.leader)
        assert "does not answer" in waiting.obstacle(rows_of(cluster))
        cluster.advance(3)
        assert "knows no leader: no quorum" in waiting.obstacle(rows_of(cluster))


@pytest.mark.integration
def test_a_restore_says_that_the_node_belongs_to_no_cluster(tmp_path, capsys):
    with InProcessCluster(Adder, nodes=1) as lost:
        lost.run(lost.nodes["n1"].backup(file := str(tmp_path / "saved")))
    code = "from raft.cli import main, waiting; waiting.QUIET_SECONDS = 0.01; main.main()"
    cluster = ProcessCluster(tmp_path, 1)
    (node,) = cluster.nodes.values()
    node.config_path.write_text(without_members(node.config_path.read_text()))
    try:
        cluster.start_processes()
        with BlockingClient(node.address, timeout_seconds=30) as client:
            client.status()
        main.run(["status", "-e", node.address])
        assert LOST_HOSTS in " ".join(capsys.readouterr().out.split())
        words = [sys.executable, "-c", code, "restore", file, "-e", node.address]
        with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as restore:
            try:
                first = restore.stderr.readline()
            finally:
                restore.kill()
    finally:
        cluster.destroy()
    assert first.startswith("raft: waiting up to 600 s for the restore; node1 knows no leader")
    assert LOST_HOSTS in first


@pytest.mark.parametrize(("is_transfer", "rest"), [(False, ""), (True, "; it is down")])
def test_a_transfer_is_silent_until_something_is_wrong(monkeypatch, is_transfer, rest):
    causes, lines, has_said = iter(["", "", "it is down"]), [], threading.Event()
    monkeypatch.setattr(waiting, "QUIET_SECONDS", 0)
    monkeypatch.setattr(waiting, "gather", lambda _: [])
    monkeypatch.setattr(waiting, "obstacle", lambda _: next(causes))
    monkeypatch.setattr(waiting.click, "echo", lambda it, err: (lines.append(it), has_said.set()))
    with waiting.waiting("the work", 9, Cluster(()), is_transfer):
        assert has_said.wait(10)
    assert lines == [f"raft: waiting up to 9 s for the work{rest}."]


def test_only_a_finished_replacement_counts_as_done():
    new = {"id": "n2", "peer_address": "127.0.0.1:7002", "client_address": "127.0.0.1:7102"}
    with InProcessCluster(Adder) as cluster:
        cluster.advance(3)
        status = cluster.nodes[cluster.leader].status()
        assert _has_replaced(status, "gone", new)
        assert _has_replaced(status, "n2", new)
        assert not _has_replaced(status, "n1", new)
        assert not _has_replaced(status, "gone", new | {"id": "n4"})
        assert not _has_replaced(status, "gone", new | {"peer_address": "127.0.0.1:7009"})
        assert not _has_replaced(status | {"problems": [{"node": "n2"}]}, "n2", new)


@pytest.mark.parametrize(
    ("tls", "own", "cause"),
    [
        ({"reload_error": "node.pem has no key."}, {}, "node.pem has no key"),
        ({"expires_seconds": -5}, {}, "certificate has expired"),
        (None, {"directory_lost": True}, "deleted or moved"),
        (None, {"log_damaged": True}, "log is damaged"),
    ],
)
def test_a_node_that_could_not_start_again_must_keep_running(tls, own, cause):
    with InProcessCluster(Adder) as cluster:
        cluster.advance(3)
        rows, id = rows_of(cluster), follower_of(cluster)
        (status,) = (row.status for row in rows if row.id == id)
        status["tls"] = tls
        next(each for each in status["members"] if each["id"] == id).update(own)
        assert cause in can_stop.reason_to_keep(rows, id)
        assert not can_stop.reason_to_keep(rows, cluster.leader)


def test_the_only_voter_that_is_not_paused_must_keep_running():
    with InProcessCluster(Adder) as cluster:
        cluster.advance(3)
        rows = rows_of(cluster)
        for row in (each for each in rows if each.id != cluster.leader):
            assert not can_stop.reason_to_keep(rows, cluster.leader)
            next(it for it in row.status["members"] if it["id"] == row.id)["engine_paused"] = True
        assert "paused" in can_stop.reason_to_keep(rows, cluster.leader)
        assert not can_stop.reason_to_keep(rows, follower_of(cluster))
