"""Calls go on while a release with a migration is deployed, and each value is converted once."""

from random import Random

import pytest
from twisted.internet.defer import gatherResults

from raft.errors import CommandError
from raft.objects import Durable, command, migration
from tests.node.deployment import Deployment, roll_out
from tests.tiers import ci_and_deep

pytestmark = pytest.mark.slow


class Euros(Durable):
    total: int = 0
    visits: int = 0

    @command
    def pay(self) -> int:
        self.total += 1
        return self.total * 100

    @command
    def pay_later(self) -> None:
        self.start_timer("pay", 100, self.pay)

    @command
    def visit(self) -> int:
        self.visits += 1
        return self.visits


class Cents(Euros, version=2):
    @command
    def pay(self) -> int:
        self.total += 100
        return self.total

    @migration(2)
    def to_cents(self) -> None:
        self.total *= 100


@pytest.mark.parametrize("seeds", ci_and_deep([range(4), range(4, 100)], 1), ids=str)
def test_no_call_fails_or_overtakes_another(seeds):
    for seed in seeds:
        with Deployment(Euros) as cluster:
            deploy_under_calls(cluster, Random(seed))


def deploy_under_calls(cluster, random):
    clients, calls = [cluster.client(timeout_seconds=20) for _ in range(3)], {}

    def work(seconds):
        for _ in range(20):
            for _ in range(random.randrange(4)):
                at, name = random.randrange(3), random.choice(["pay", "visit"])
                calls.setdefault((at, name), []).append(clients[at].write([name]))
            cluster.advance(seconds / 20)

    work(1)
    for id in random.sample(sorted(cluster.nodes), 3):
        cluster.crash(id)
        work(random.uniform(0, 4))
        cluster.install(id, Cents)
        work(random.choice([0.1, 2, 12]))
    results = {at: cluster.run(gatherResults(each)) for at, each in calls.items()}
    assert all(each == sorted(each) for each in results.values())
    for name, step in ("pay", 100), ("visit", 1):
        found = sorted(it for at in range(3) for it in results[at, name]) + [cluster.write([name])]
        assert found == list(range(step, step * len(found) + 1, step))
    assert cluster.nodes[cluster.leader].status()["class_version"] == 2


def test_the_former_release_leads_while_a_node_has_it():
    with Deployment(Euros) as cluster:
        cluster.write(["pay"])
        cluster.install(canary := cluster.follower, Cents)
        cluster.advance(2)
        cluster.run(cluster.caller.transfer_leadership(canary))
        assert (cluster.run(cluster.caller.write(["visit"])), cluster.leader) == (1, canary)
        assert cluster.run(cluster.client().write(["pay"], 3)) == 200
        assert cluster.leader != canary


@pytest.mark.parametrize("size", [1, 3])
def test_commands_wait_for_a_migration_only_briefly_and_timers_until_it_has_run(size):
    def refused_after(call):
        began = clock()
        with pytest.raises(CommandError, match="the migration of total has not run"):
            cluster.run(call)
        return round(clock() - began)

    with Deployment(Euros, nodes=size) as cluster:
        cluster.write(["pay_later"])
        cluster.deploy(Cents)
        clock, write = cluster.nodes[cluster.leader].context.clock, cluster.caller.write
        assert refused_after(write(["pay"], 1.2)) == 1
        waiting = write(["pay"], 60)
        cluster.advance(1)
        assert cluster.run(cluster.client().write(["visit"], 2.6)) == 1
        assert refused_after(waiting) == 0
        assert [refused_after(write(["pay"], 60)) for _ in "ab"] == [6, 0]
        cluster.advance(110)
        cluster.migrate()
        cluster.advance(1)
        assert (cluster.write(["pay"]), cluster.problems()) == (200, [])


def test_a_version_without_a_migration_is_reported(logged_texts):
    class Second(Euros, version=2): ...

    with Deployment(Euros) as cluster:
        cluster.write(["pay"])
        roll_out(cluster, Second)
        assert cluster.write(["pay"]) == 200
    assert any("Version 2 has no migration" in each for each in logged_texts)
