"""A cluster of a former base class becomes `Durable` through a rolling upgrade."""

import pytest

from raft.errors import BadConfiguration, LeaseLost, StateMachineFailed
from raft.node.bounds import Bounds
from raft.objects import BlockingProxy
from tests.node.deployment import Deployment, roll_out
from tests.objects.loading import load

SOURCE = """
@frozen
class Seat:
    name: str
    price: int = 0

@define
class Hall({base}):
    seats: Table[str, Seat] = Factory(Table)
    total: int = 0

    @command
    def book(self, seat: str, name: str) -> int:
        self.seats[seat] = Seat(name, 5)
        self.total += {step}
        return self.total

    @command
    def hold(self, seat: str, seconds: float) -> None:
        self.start_timer(seat, seconds, self.book, seat, "timer")
        self.enqueue("mail", seat)

    @query
    def names(self) -> list[str]:
        return [each.name for each in self.seats.values()]
"""


def hall(base, step=1):
    return load(SOURCE.format(base=base, step=step)).Hall


def proxy(cluster):
    return type("Remote", (BlockingProxy, cluster.code), {})(cluster)


def takeovers(cluster):
    return {node.status()["takeover"] for node in cluster.nodes.values()}


@pytest.mark.parametrize("base", ["Replicated", "Coordinated"])
def test_rows_are_kept_and_the_next_release_may_be_any(base):
    with Deployment(hall(base)) as cluster:
        old, total = proxy(cluster), 0
        for id in sorted(cluster.nodes):
            assert old.book(id, id) == (total := total + 1)
            cluster.install(id, hall("Durable"))
            cluster.advance(2)
        cluster.advance(5)
        assert takeovers(cluster) == {""}
        assert cluster.run(cluster.coordination().lock("l").acquire()).token
        roll_out(cluster, hall("Durable", step=100))
        assert (old.book("z", "z"), old.names()) == (103, ["n1", "n2", "n3", "z"])
        # A node that joins now must get a snapshot, and no entry of the former engine.
        assert all(node.status()["first_index"] > 5 for node in cluster.nodes.values())
        with pytest.raises(StateMachineFailed, match="has switched to the base class Durable"):
            cluster.install(cluster.follower, hall(base))


def test_timers_jobs_and_locks_are_kept_and_a_rollback_works_until_the_switch():
    with Deployment(hall("Coordinated"), upgrades="manual") as cluster:
        remote = proxy(cluster)
        remote.hold("a", 60)
        locks = cluster.blocking_coordination(30)
        hold = locks.lock("l").acquire()
        roll_out(cluster, hall("Durable"))
        assert (takeovers(cluster), remote.book("b", "b")) == ({"waiting"}, 1)
        roll_out(cluster, hall("Coordinated"))
        roll_out(cluster, hall("Durable"))
        assert cluster.run(cluster.caller.finalize_upgrade())
        assert proxy(cluster).using(holding=hold).book("c", "c") == 2
        hold.release()
        with pytest.raises(LeaseLost):
            proxy(cluster).using(holding=hold).book("d", "d")
        cluster.advance(60)
        assert remote.names() == ["timer", "b", "c"]
        assert cluster.read(["queue", "mail"])["ready"] == 1


def test_the_status_shows_a_node_that_still_needs_the_former_engine():
    with Deployment(
        hall("Coordinated"), bounds=Bounds(snapshot_factor=0, snapshot_entries=0)
    ) as cluster:
        proxy(cluster).book("a", "a")
        roll_out(cluster, hall("Durable"))
        cluster.advance(3)
        assert takeovers(cluster) == {"unsaved"}
        with pytest.raises(BadConfiguration, match="snapshot"):
            cluster.install(id := cluster.follower, hall("Durable", step=100))
        cluster.install(id, hall("Durable"))
        cluster.run(cluster.nodes[id].take_snapshot())
        cluster.advance(0.1)
        assert cluster.nodes[id].status()["takeover"] == ""
        cluster.install(id, hall("Durable", step=100))


def test_the_switch_does_not_disturb_a_snapshot_that_is_being_read():
    with Deployment(hall("Coordinated"), upgrades="manual", nodes=1) as cluster:
        proxy(cluster).hold("a", 60)
        roll_out(cluster, hall("Durable"))
        machine = cluster.nodes["n1"].replica.machine
        before, reading = b"".join(machine.snapshot()), machine.snapshot()
        cluster.run(cluster.caller.finalize_upgrade())
        assert b"".join(reading) == before
        assert (proxy(cluster).book("b", "b"), cluster.failures()) == (1, {})


@pytest.mark.parametrize("base", ["Replicated", "Coordinated"])
def test_a_backup_of_the_former_class_is_restored_into_an_edited_one(base, tmp_path):
    with Deployment(hall(base), nodes=1) as cluster:
        proxy(cluster).book("a", "ada")
        cluster.run(cluster.caller.backup(path := str(tmp_path / "backup")))
    with Deployment(hall("Durable", step=100)) as cluster:
        cluster.run(cluster.caller.restore(path))
        assert (proxy(cluster).book("b", "bo"), proxy(cluster).names()) == (101, ["ada", "bo"])
        roll_out(cluster, cluster.code)
        assert proxy(cluster).names() == ["ada", "bo"]
