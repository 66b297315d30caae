"""What the exceptions of a hand-written state machine mean, also beside an earlier release."""

import ctypes

import msgspec
import pytest
from zope.interface import implementer

import raft
from raft.codec import PLAIN, Codec
from raft.errors import BadCommand, CommandError, CommandFailed, UnknownCommand
from raft.formats.records import Kind, encode
from raft.replica import Replica
from raft.replica.error_facts import is_local_fault
from raft.testing import InProcessCluster, SimCluster
from tests.node.deployment import Adder, logged


def caused(error, cause):
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("error", "is_local"),
    [
        (OSError(28, "No space left on device"), True),
        (caused(OSError("cannot save"), caused(ValueError(), OSError(5, "I/O error"))), True),
        (MemoryError(), True),
        (SystemExit(), True),
        (OSError("illegal IP address string"), False),
        (OSError("bad", "input"), False),
        (PermissionError(), False),
        (caused(ValueError(), OSError(5, "I/O error")), False),
    ],
    ids=repr,
)
def test_only_an_errno_makes_an_os_error_a_fault_of_the_host(error, is_local):
    assert is_local_fault(error) == is_local


def test_a_missing_shared_library_is_a_fault_of_the_host():
    with pytest.raises(OSError, match="libmissing") as caught:
        ctypes.CDLL("libmissing.so")
    assert (caught.value.errno, is_local_fault(caught.value)) == (None, True)
    assert is_local_fault(caused(OSError("install the library"), caught.value))


def test_a_circle_of_causes_ends():
    error = OSError()
    assert not is_local_fault(caused(error, caused(OSError(), error)))


class Add(msgspec.Struct, tag=True): ...


class Reset(msgspec.Struct, tag=True): ...


class First(Adder):
    codec = Codec(Add)


@implementer(raft.IVersionedStateMachine)
class Second(First):
    codec, version, active_version, stop_on_error = Codec(Add | Reset), 2, 1, True

    def apply(self, command, context):
        if not isinstance(command, Reset):
            return super().apply(command, context)
        if self.active_version < 2:
            raise UnknownCommand
        self.total = 0
        return 0

    def switch(self, version):
        pass


def after(machine, command):
    replica = Replica(machine, getattr(machine, "codec", PLAIN))
    applied = replica.apply(encode(1, 1, 0, Kind.COMMAND, PLAIN.encode(command)), 0, 1, 2)
    return applied.results, replica.digest


def test_a_new_command_is_refused_as_the_former_codec_does():
    assert after(Second(), Reset()) == after(First(), Reset())


def test_a_bad_command_from_apply_has_the_outcome_of_earlier_releases():
    class Raising(Adder):
        def apply(self, command, context):
            raise BadCommand("too early")

    assert after(Raising(), None) == (
        [("COMMAND_FAILED", b"\x82\xa9exception\xaaBadCommand\xa7message\xaaBadCommand")],
        9924962633701625985,
    )


def test_an_early_command_prevents_neither_a_rollback_nor_the_switch():
    with InProcessCluster(First) as cluster:
        for release in (Second, First, Second):
            cluster.deploy(release)
            cluster.run(cluster.client().write(Add()))
            with pytest.raises(BadCommand):
                cluster.run(cluster.client().write(Reset()))
            cluster.advance(2)
        cluster.migrate()
        assert cluster.run(cluster.client().write(Reset())) == 0


def test_a_storm_accepts_the_refusal():
    with SimCluster(Second) as cluster:
        cluster.storm(60, lambda rng: rng.choice([Add(), Reset()]))


@implementer(raft.IWaitingStateMachine)
class Rooms(Adder):
    def query(self, query):
        if query == "refused":
            raise CommandError("unknown")
        return query

    def awaits(self, query):
        return {"ready": None}[query]

    def changed(self):
        return []


@pytest.mark.parametrize("changed", [lambda self: {}["a"], lambda self: True])
def test_an_error_of_changed_wakes_all_waiters(changed):
    methods = {"changed": changed, "awaits": lambda self, query: [] if self.total else ["total"]}
    with InProcessCluster(type("Failing", (Rooms,), methods)) as cluster, logged() as lines:
        node = cluster.nodes[cluster.leader]
        waiting = node.wait("a")
        cluster.advance(1)
        assert not waiting.called
        cluster.run(node.write("add"))
        cluster.run(waiting, 1)
    assert any("changed() raised" in line for line in lines)


def test_an_error_of_awaits_fails_the_wait():
    with InProcessCluster(Rooms, nodes=1) as cluster, logged() as lines:
        node = cluster.nodes["n1"]
        with pytest.raises(CommandFailed, match="KeyError"):
            cluster.run(node.wait("ada"))
        with pytest.raises(CommandError, match="unknown"):
            cluster.run(node.wait("refused"))
        began = cluster.seconds
        cluster.run(node.wait("ready"))
        assert cluster.seconds - began < 0.1
    assert any("KeyError" in line and __file__ in line for line in lines)
