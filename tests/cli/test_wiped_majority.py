"""`raft status` advises a membership change only where a majority can commit it."""

import re
import shutil
from contextlib import contextmanager
from itertools import permutations

import click
import pytest
from twisted.internet.defer import Deferred, fail
from twisted.logger import capturedLogs

from raft.cli import member
from raft.cli.all_nodes import Row
from raft.cli.status import problems_in
from raft.errors import BadConfiguration, Timeout
from raft.machines.echo import Echo
from raft.storage.memory import MemoryStorage
from raft.testing import InProcessCluster

pytestmark = pytest.mark.slow


@contextmanager
def after_wiping(count, size, has_members):
    with InProcessCluster(Echo, nodes=size) as cluster:
        cluster.advance(2)
        wiped = list(cluster.nodes.values())[:count]
        for node in wiped:
            cluster.crash(node.id)
            shutil.rmtree(node.settings.data_directory)
            cluster._disks[node.id] = MemoryStorage()
        if not has_members:
            cluster._settings |= {"first_members": (), "cluster_id": ""}
        for node in wiped:
            cluster.restart(node.id)
        cluster.advance(8)
        yield cluster


def statuses_after_wiping(count, size, has_members):
    with after_wiping(count, size, has_members) as cluster:
        return [node.status() for node in cluster.nodes.values()]


def advice(statuses):
    rows = [Row(address=each["id"], id=each["id"], status=each) for each in statuses]
    return [step["run"] for each in problems_in(rows) for step in each["remedy"] if step["run"]]


@pytest.mark.parametrize("has_members", [True, False])
@pytest.mark.parametrize(("count", "size"), [(2, 3), (3, 5)])
def test_a_wiped_majority_needs_a_recovery_whichever_node_answers_first(count, size, has_members):
    statuses = statuses_after_wiping(count, size, has_members)
    for order in permutations(statuses):
        (command,) = advice(order)
        assert command.startswith("raft recover")
    assert not re.search("remove|rejoin", str([each["problems"] for each in statuses]))


def test_one_wiped_node_is_removed_and_joins_again():
    for status in statuses_after_wiping(1, 3, has_members=True):
        assert advice([status])[-1].startswith("raft rejoin --config n1.toml -e ")


@pytest.mark.parametrize("has_members", [True, False])
def test_a_wiped_node_names_its_cause_everywhere_until_it_is_removed(has_members):
    with capturedLogs() as events, after_wiping(1, 3, has_members) as cluster:
        node = cluster.nodes["n1"]
        status, errors = node.status(), []
        for reason in (status["leaderless_reason"], node.unready()):
            assert "wiped" in reason
            assert "raft member" not in reason
        assert "`raft status`" in node.unready()
        (problem,) = status["problems"]
        assert (problem["kind"], "wiped" in problem["effect"]) == ("refused", True)
        node.write("x", 1).addErrback(errors.append)
        cluster.advance(2)
        assert "has lost its data" in errors[0].getErrorMessage()
        assert not [each for each in events if "before it bootstraps" in each["log_format"]]
        leader = cluster.nodes[cluster.leader]
        left = [each for each in leader.context.server.configuration.members if each.id != "n1"]
        cluster.run(leader.set_configuration(left, replace=True))
        cluster.advance(3)
        assert "wiped" not in node.status()["leaderless_reason"]


def test_a_client_of_a_wiped_node_is_not_told_of_an_election():
    with after_wiping(1, 1, has_members=False) as cluster:
        written = cluster.client().write("x", timeout=1)
        with pytest.raises(Timeout, match="n1 belongs to no cluster, because it is new or has"):
            cluster.run(written)


def replace_itself(cluster, id, at=""):
    (row,) = [each for each in cluster.nodes["n3"].status()["members"] if each["id"] == (at or id)]
    new = member.fields(id, row["peer_address"], row["client_address"])
    change = member._replace(cluster.client(), id, new, 30)
    return cluster.run(Deferred.fromCoroutine(change))


def test_a_wiped_node_joins_again_with_the_one_command_of_the_status():
    with after_wiping(1, 3, has_members=False) as cluster:
        statuses = [node.status() for node in cluster.nodes.values()]
        for order in permutations(statuses):
            assert advice(order)[0].startswith("raft member replace n1 n1 ")
        replace_itself(cluster, "n1")
        cluster.advance(3)
        status = cluster.nodes["n1"].status()
        assert (status["problems"], status["voters_up"]) == ([], 3)
        assert status["last_term"] == status["term"] > 1


def test_a_member_that_runs_from_an_old_copy_is_not_removed(tmp_path):
    with InProcessCluster(Echo) as cluster:
        cluster.advance(2)
        directory = cluster.nodes["n1"].settings.data_directory
        cluster.crash("n1")
        shutil.copytree(directory, tmp_path / "copy")
        cluster.restart("n1")
        cluster.advance(3)
        cluster.crash("n1")
        shutil.rmtree(directory)
        shutil.copytree(tmp_path / "copy", directory)
        cluster.restart("n1")
        cluster.advance(5)
        with pytest.raises(BadConfiguration, match="n1 still runs with its former data directory"):
            replace_itself(cluster, "n1")
        assert cluster.nodes["n3"].status()["voters"] == 3


def test_a_majority_under_repair_is_not_told_to_wait_for_an_election():
    with InProcessCluster(Echo) as cluster:
        cluster.advance(2)
        down, others = cluster.leader, sorted(cluster.nodes.keys() - {cluster.leader})
        cluster.crash(down)
        for id in others:
            cluster.nodes[id].context.server.lost = 9, 99
        cluster.advance(5)
        for id in others:
            worst = cluster.nodes[id].status()["problems"][0]
            assert (worst["level"], "under repair" in worst["effect"]) == ("critical", True)
            assert worst["remedy"][0]["say"].startswith(f"Start {down}")


def test_a_member_that_has_its_data_does_not_replace_itself():
    with after_wiping(1, 3, has_members=False) as cluster:
        with pytest.raises(BadConfiguration, match="n2 has its data, so nothing was done"):
            replace_itself(cluster, "n2")
        with pytest.raises(BadConfiguration, match="belongs to n2; give that of n1"):
            replace_itself(cluster, "n1", at="n2")
        assert cluster.nodes["n3"].status()["voters"] == 3


@pytest.mark.parametrize(
    ("step", "said"), [("remove", "may still take effect"), ("add", "n1 was removed, and was not")]
)
def test_a_replacement_that_times_out_names_its_steps_and_can_be_finished(step, said, monkeypatch):
    with after_wiping(1, 3, has_members=False) as cluster:
        (row,) = [each for each in cluster.nodes["n3"].status()["members"] if each["id"] == "n1"]
        new, client = (
            member.fields("n1", row["peer_address"], row["client_address"]),
            cluster.client(),
        )

        def replace():
            cluster.run(Deferred.fromCoroutine(member._replace(client, "n1", new, 30)))

        with monkeypatch.context() as patch:
            patch.setattr(type(client), step, lambda *_: fail(Timeout(step == "remove")))
            with pytest.raises(click.ClickException, match=f"{said}.* again to finish"):
                replace()
        replace()
        cluster.advance(3)
        assert cluster.nodes["n1"].status()["voters_up"] == 3
