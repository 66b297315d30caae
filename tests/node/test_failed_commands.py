"""A hand-written command that raises may have changed the state, and everybody hears of that."""

import json
import pickle
import traceback
from contextlib import suppress

import pytest
from zope.interface import implementer

import raft
from raft.codec import PLAIN
from raft.errors import BulkWriteStopped, CommandFailed
from raft.formats.records import Kind, encode
from raft.ops.api.routes import problem_of
from raft.replica import Replica
from raft.testing import InProcessCluster, MachineFault, SimCluster, check_determinism


@implementer(raft.IStateMachine)
class Users:
    def __init__(self):
        self.users = {}

    def apply(self, command, context):
        if command[0] == "add":
            self.users[command[1]] = 1
        else:
            self.users.pop(command[1], None)
            self.user[command[2]] = 1

    def query(self, query):
        return self.users if query is None else self.usres

    def snapshot(self):
        return [json.dumps(self.users).encode()]

    def restore(self, chunks):
        self.users = json.loads(b"".join(chunks))


TYPO = f"test_failed_commands.py:{Users.apply.__code__.co_firstlineno + 5}"
ADD, RENAME = ["add", "ada"], ["rename", "ada", "eve"]


@pytest.fixture
def cluster():
    with InProcessCluster(Users) as made:
        yield made


def failure(cluster, call):
    with pytest.raises(CommandFailed) as caught:
        cluster.run(call)
    return caught.value


def test_the_outcome_says_that_the_command_has_run_also_for_a_retry(cluster):
    client, leader = cluster.client(), cluster.nodes[cluster.leader]
    call = raft.Numbering(cluster.run(leader.open_session())).next()
    errors = [failure(cluster, leader.write(RENAME, session=call)) for _ in range(2)]
    errors += failure(cluster, client.write(RENAME)), pickle.loads(pickle.dumps(errors[0]))
    assert {(each.outcome, "do not repeat" in str(each)) for each in errors} == {("failed", True)}
    status, body = problem_of(errors[0], is_write=True, has_fields=False)
    assert (status, body.outcome) == (422, "failed")
    assert failure(cluster, client.read("typo")).outcome == "refused"


def test_the_replicated_outcome_is_that_of_earlier_releases():
    replica = Replica(Users())
    applied = replica.apply(encode(1, 1, 1, Kind.COMMAND, PLAIN.encode(RENAME)), 0, 1, 2)
    facts = {"exception": "AttributeError", "message": "AttributeError"}
    assert applied.results == [("COMMAND_FAILED", PLAIN.encode(facts))]


def test_the_status_has_the_count_and_the_line_and_a_restart_ends_the_problem(cluster):
    for _ in range(2):
        failure(cluster, cluster.client().write(RENAME))
    cluster.advance(10)
    status = cluster.nodes["n1"].status()
    assert status["failed_command_count"] == 2
    assert status["failed_command"].startswith("AttributeError at ")
    assert [TYPO in each["effect"] for each in status["problems"]] == [True]
    cluster.crash("n1")
    cluster.restart("n1")
    cluster.advance(5)
    status = cluster.nodes["n1"].status()
    assert (status["failed_command_count"], status["problems"]) == (2, [])


def test_observers_are_reset_before_a_read_and_many_failures_share_a_reset(cluster):
    node, mirror, resets = cluster.nodes[cluster.leader], {}, []

    def reset(index, query):
        resets.append(index)
        mirror.clear()
        mirror.update(query(None))

    node.observe_commands(lambda _, command, __: mirror.update({command[1]: 1}), reset)
    for _ in range(3):
        cluster.run(node.write(ADD))
        failure(cluster, node.write(RENAME))
        assert cluster.run(node.read(None)) == mirror == {}
    resets.clear()
    cluster.run(node.write(ADD))
    for _ in range(50):
        failure(cluster, node.write(RENAME))
    with suppress(BulkWriteStopped):
        cluster.run(node.write_many([RENAME] * 50))
    cluster.advance(2)
    assert (len(resets), mirror) == (1, {})


def shows_the_typo(error, name="user"):
    text = "".join(traceback.format_exception(error))
    return f"no attribute '{name}'" in text and "test_failed_commands.py" in text


def test_a_cluster_of_a_test_gives_the_exception_as_the_cause(cluster):
    assert shows_the_typo(failure(cluster, cluster.client().write(RENAME)))
    with SimCluster(Users) as simulated:
        with pytest.raises(CommandFailed) as written:
            simulated.write(RENAME)
        with pytest.raises(CommandFailed) as read:
            simulated.read("typo")
    assert shows_the_typo(written.value)
    assert shows_the_typo(read.value, "usres")


def test_a_typo_that_changes_nothing_is_a_warning():
    class Harmless(Users): ...

    with pytest.warns(RuntimeWarning, match=f"no attribute 'user'.*{TYPO}"):
        check_determinism(Harmless, [ADD, ["rename", "bob", "eve"]], processes=0)


def test_a_storm_and_the_check_of_determinism_name_the_text_and_the_line():
    pattern = f"no attribute 'user'.*, at .*{TYPO}"
    with pytest.raises(MachineFault, match=pattern), SimCluster(Users) as simulated:
        simulated.storm(100, lambda rng: rng.choice([ADD, RENAME]))
    with pytest.raises(MachineFault, match=pattern):
        check_determinism(Users, [ADD, RENAME], processes=0)
