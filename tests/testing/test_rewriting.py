"""The tools find an edit without a version that would rewrite earlier rows."""

import json
import sys
import zlib
from pathlib import Path
from types import SimpleNamespace

import pytest
from twisted.internet.threads import deferToThreadPool
from zope.interface import implementer

import raft
from raft.testing import InProcessCluster, MachineFault, check_determinism
from tests.replay.data import encoded, typed, write_directory


@implementer(raft.IStateMachine)
class Orders:
    limit = 10

    def __init__(self):
        self.orders, self.index = {}, {}

    def apply(self, command, context):
        self.orders[f"no. {command}"] = self.row(command)
        self.index[command] = self.limit

    def row(self, amount):
        return {"total": amount + 5}

    def query(self, query):
        return len(self.orders)

    def snapshot(self):
        return [json.dumps(self.orders).encode()]

    def restore(self, chunks):
        self.orders = json.loads(b"".join(chunks))

    transient_attributes = ("index",)


class RaisesTheFee(Orders):
    def row(self, amount):
        return {"total": amount + 6}


class Compresses(Orders):
    def snapshot(self):
        return [zlib.compress(super().snapshot()[0])]

    def restore(self, chunks):
        content = b"".join(chunks)
        super().restore([content if content[:1] == b"{" else zlib.decompress(content)])


class Both(RaisesTheFee, Compresses): ...


class AddsAField(Orders):
    limit = 20

    def row(self, amount):
        return {"total": amount + 5, "currency": "EUR"}


class ComputesAField(Orders):
    def row(self, amount):
        return {"total": amount + 5, "tax": amount * 2}


class CountsCents(Orders):
    def row(self, amount):
        return {"total": (amount + 5) * 100}

    def snapshot(self):
        return [json.dumps([self.orders]).encode()]

    def restore(self, chunks):
        saved = json.loads(b"".join(chunks))
        is_old = isinstance(saved, dict)
        rows = saved if is_old else saved[0]
        self.orders = {
            at: {"total": it["total"] * (100 if is_old else 1)} for at, it in rows.items()
        }


@pytest.fixture
def cluster():
    with InProcessCluster(Orders) as made:
        made.run(made.client().write_many(range(5)))
        yield made


@pytest.mark.parametrize("release", [RaisesTheFee, Both])
def test_a_deploy_names_the_column_and_restarts_no_node(cluster, release):
    nodes = dict(cluster.nodes)
    with pytest.raises(MachineFault, match=r"in self\.orders\[\.\.\.\]\['total'\] .*new version"):
        cluster.deploy(release)
    assert cluster.nodes == nodes


def test_a_deploy_names_a_new_field_that_only_a_replay_gives_to_earlier_rows(cluster):
    with pytest.raises(MachineFault, match=r"in self\.orders\[\.\.\.\]\['tax'\] "):
        cluster.deploy(ComputesAField)


@pytest.mark.parametrize("release", [Orders, Compresses, AddsAField, CountsCents])
def test_a_harmless_release_is_deployed(cluster, release):
    cluster.deploy(release)
    assert cluster.run(cluster.client().read(None)) == 5


@pytest.mark.parametrize(("release", "code"), [("RaisesTheFee", 1), ("Both", 1), ("Compresses", 0)])
def test_a_replay_names_the_column_also_after_a_change_of_the_format(tmp_path, release, code):
    data, file = write_directory(tmp_path / "data", encoded(range(5))), tmp_path / "before"
    assert typed("replay", data, "--machine", f"{__name__}:Orders", "--record", file).code == 0
    ran = typed("replay", data, "--machine", f"{__name__}:{release}", "--compare", file)
    assert (ran.code, "in self.orders[...]['total'] " in ran.out) == (code, bool(code))


@pytest.mark.parametrize(("release", "code"), [("Both", 1), ("Compresses", 0)])
def test_the_columns_of_a_stored_recording_are_read(tmp_path, release, code):
    file = Path(__file__).parents[1] / "compat" / "recording-columns-2.jsonl"
    data = write_directory(tmp_path / "data", encoded(range(5)))
    ran = typed("replay", data, "--machine", f"{__name__}:{release}", "--compare", file)
    assert (ran.code, "in self.orders[...]['total'] " in ran.out) == (code, bool(code))


def test_the_columns_of_a_recording_of_0_12_are_not_compared_and_the_report_says_so(tmp_path):
    file = Path(__file__).parents[1] / "compat" / "recording-columns-1.jsonl"
    data = write_directory(tmp_path / "data", encoded(range(5)))
    ran = typed("replay", data, "--machine", f"{__name__}:Compresses", "--compare", file)
    assert (ran.code, "txraft 0.12 has made the recording" in ran.out) == (0, True)


def test_a_timeout_explains_that_threads_need_the_real_reactor(cluster, monkeypatch):
    monkeypatch.setitem(sys.modules, "twisted.internet.reactor", SimpleNamespace(threadpool=[]))
    with pytest.raises(AssertionError, match="deferToThread: that needs the real reactor"):
        cluster.until(bool, 1)


def test_the_thread_pool_of_a_clients_reactor_works(cluster):
    reactor = cluster.client().reactor
    assert cluster.run(deferToThreadPool(reactor, reactor.getThreadPool(), len, "ab")) == 2


class Prices(Orders):
    def restore(self, chunks):
        self.orders = json.loads(b"".join(chunks), parse_int=float)


def test_the_tools_find_a_number_that_comes_back_in_another_form():
    with pytest.raises(MachineFault, match=r"like 5 and 5\.0"):
        check_determinism(Prices, list(range(100)), processes=0)
