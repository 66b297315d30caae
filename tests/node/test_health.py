"""The status tells what a client gets, one bad node causes no lasting outage, and service resumes.

Each seed draws one or two conditions, each on the leader or on a follower. For a long search:
`python -m tests.node.test_health FIRST COUNT`.
"""

from __future__ import annotations

import random
import shutil
import sys

import pytest
from msgspec.structs import replace
from twisted.logger import globalLogBeginner

from raft import RaftClient
from raft.errors import RaftError
from raft.machines.kv import KeyValueStore
from raft.storage.memory import MemoryStorage
from tests.node.deployment import Deployment
from tests.node.firewall import block_dials
from tests.tiers import ci_and_deep

SLOW_SECONDS = 4.0
"""Longer than the request timeout."""


class Store(KeyValueStore):
    stall = None

    def apply(self, command, context):
        if self.stall is not None:
            self.stall()
        return super().apply(command, context)


def down(cluster, id):
    cluster.crash(id)
    return lambda: cluster.restart(id)


def partitioned(cluster, id):
    cluster.cut_off(id)
    return cluster._hosts[id].reconnect


def full_disk(cluster, id):
    storage = cluster.nodes[id].components.storage
    storage.full = True
    return lambda: setattr(storage, "full", False)


def slow_disk(cluster, id):
    """Report each save later, and in order."""
    storage, host, held = cluster.nodes[id].components.storage, cluster._hosts[id], []
    usual = storage._saved

    def release(count=None):
        for _ in held[:count]:
            usual(held.pop(0))

    def saved(ticket):
        held.append(ticket)
        host.callLater(SLOW_SECONDS, release, 1)

    storage._saved = saved
    return lambda: (setattr(storage, "_saved", usual), release())


def slow_machine(cluster, id):
    """Let the process stand still after each command."""
    machine, host = cluster.nodes[id].replica.machine, cluster._hosts[id]

    def stall():
        host.is_paused = True
        cluster._hosts[cluster.caller].callLater(SLOW_SECONDS, host.resume)

    machine.stall = stall
    return lambda: (setattr(machine, "stall", None), host.resume())


def wiped(cluster, id):
    cluster.crash(id)
    disk, directory = cluster._disks[id], cluster.directory(id)
    directory.rename(f"{directory}.kept")
    cluster._disks[id], cluster._settings["first_members"] = MemoryStorage(), ()
    cluster.restart(id)
    del cluster._settings["first_members"]

    def put_the_disk_back():
        cluster.crash(id)
        shutil.rmtree(directory)
        directory.with_suffix(".kept").rename(directory)
        cluster._disks[id] = disk
        cluster.restart(id)

    return put_the_disk_back


def blocked_client_port(cluster, id):
    number = int(f"710{id[1:]}")
    port = cluster._network.ports.pop(number)
    return lambda: cluster._network.ports.update({number: port})


def refused_certificate(cluster, id):
    """As after an expiry: the present connections stay, and no client makes a new one."""
    outages, reopen = (
        cluster.nodes[id].components.self_check.outages,
        blocked_client_port(cluster, id),
    )
    outages.has_expired = lambda: True
    return lambda: (setattr(outages, "has_expired", bool), reopen())


def older_release(cluster, id):
    """Report only what txraft 0.1 does."""
    reports = cluster.nodes[id].components.self_check.reports
    new = {"outage": None, "fault": "", "leader_unreachable": "", "last_applied": None}

    class Older(type(reports)):
        __slots__ = ()

        def send(self, report):
            super().send(replace(report, **new))

    reports.__class__ = Older
    return lambda: None


CONDITIONS = [
    *(down, partitioned, full_disk, slow_disk, slow_machine, wiped),
    *(blocked_client_port, refused_certificate, older_release),
]


def writes(cluster, seconds=3.0):
    """Tell whether a new client's write succeeds."""
    client = cluster.client(sessions=False)
    try:
        cluster.run(client.write(["set", "a", 1], seconds))
    except RaftError:
        return False
    finally:
        cluster.crash(client)
    return True


def verdicts(cluster):
    """Return what the nodes say that a client can ask, and that follow the present leader."""
    asked = [
        node.status()
        for id, node in cluster.nodes.items()
        if not (cluster._hosts[id].is_paused or cluster._hosts[id].is_cut_off)
    ]
    led = [each for each in asked if each["leader"]]
    newest = max((each["term"] for each in led), default=0)
    return [each for each in led if each["term"] == newest] or asked


def run_seed(seed):
    rng = random.Random(seed)
    with Deployment(Store) as cluster:
        assert writes(cluster)
        cluster.advance(3)
        ids = [cluster.leader, *(id for id in sorted(cluster.nodes) if id != cluster.leader)]
        targets = rng.choice([[0], [1], [0, 1], [0, 1], [1, 2]])
        drawn = [(rng.choice(CONDITIONS), ids[each]) for each in targets]
        remedies = [condition(cluster, id) for condition, id in drawn]
        end = cluster.seconds + 25
        while cluster.seconds < end:
            writes(cluster)
            cluster.advance(0.3)
        before, has_worked, after = verdicts(cluster), writes(cluster), verdicts(cluster)
        names = [(condition.__name__, ids.index(id)) for condition, id in drawn]
        # A leader that stands still comes and goes, so the verdict may be right for a moment only.
        said = {each["writes_work"] for each in (*before, *after)}
        assert has_worked in said, (names, has_worked)
        if not any(condition in (slow_machine, slow_disk, older_release) for condition, _ in drawn):
            assert said == {has_worked}, (names, has_worked)
        for each in after:
            assert each["writes_work"] or (each["unready"] and each["problems"]), names
        assert has_worked or len(drawn) > 1, names
        for remedy in remedies:
            remedy()
        assert writes(cluster, 5.0), names
        cluster.advance(5)
        assert [node.unready() for node in cluster.nodes.values()] == [""] * 3, names
        return has_worked


@pytest.mark.slow
@pytest.mark.deadline(240)
@pytest.mark.parametrize("seeds", ci_and_deep([range(24, 30), range(24)], 1), ids=str)
def test_the_status_tells_what_a_write_gets_and_service_resumes(seeds):
    assert {run_seed(seed) for seed in seeds} == {True, False}


@pytest.mark.parametrize("condition", [full_disk, refused_certificate, blocked_client_port])
def test_a_leader_that_cannot_serve_hands_over_unless_all_are_as_bad(condition):
    with Deployment(Store) as cluster:
        cluster.advance(3)
        condition(cluster, first := cluster.leader)
        assert writes(cluster, 10)
        assert cluster.leader != first
        leader = cluster.leader
        for id in cluster.nodes.keys() - {first, leader}:
            condition(cluster, id)
        cluster.advance(3)
        condition(cluster, leader)
        assert not writes(cluster, 20)
        assert cluster.leader == leader


def test_a_firewall_between_the_nodes_is_no_outage(monkeypatch):
    with Deployment(Store) as cluster:
        hosts = [cluster._hosts[id] for id in cluster.nodes]
        block_dials(monkeypatch, lambda host, port: host in hosts and port > 7100)
        leader, address = cluster.leader, cluster._members[int(cluster.follower[1]) - 1]
        waiting, monitor = (
            RaftClient(address.client_address, reactor=cluster.client().reactor) for _ in "12"
        )
        for _ in range(10):
            waiting.wait(["changes", "key", 10**9], 100).addErrback(lambda _: None)
        for _ in range(30):
            cluster.run(monitor.leader())
            cluster.advance(1)
            assert [node.unready() for node in cluster.nodes.values()] == [""] * 3
        assert cluster.leader == leader


def test_a_leader_that_no_follower_can_forward_to_hands_over():
    with Deployment(Store) as cluster:
        follower = cluster.nodes[cluster.follower]
        blocked_client_port(cluster, cluster.leader)
        write = follower.write_once(["set", "a", 1], 15)
        cluster.until(lambda: "cannot forward" in follower.unready(), 5)
        cluster.run(write)


def test_a_single_held_node_does_not_keep_the_lead():
    with Deployment(Store) as cluster:
        cluster.install(held := cluster.follower, hold=True)
        cluster.advance(2)
        cluster.run(cluster.nodes[cluster.leader].transfer_leadership(held))
        assert writes(cluster, 5)


if __name__ == "__main__":
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)
    for seed in range(int(sys.argv[1]), int(sys.argv[1]) + int(sys.argv[2])):
        try:
            run_seed(seed)
        except AssertionError as error:
            print(seed, error.__traceback__.tb_next.tb_lineno, error, flush=True)
