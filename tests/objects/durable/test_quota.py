"""Growth is refused at the quota, and deletions never are [RULES A11]."""

import pytest

from raft.errors import CommandError, LimitReached
from raft.node.bounds import Bounds
from raft.node.health import memory
from raft.objects.durable.running.quota import Quota
from raft.objects.durable.state.store import FIELDS
from tests.node.deployment import Deployment
from tests.objects.durable.releases import Release, module_of

SOURCE = """
class App(Durable):
    rows: Table[int, str]
    audit: Table[int, str]
"""
ADD = "self.rows[len(self.rows)] = 'x' * {}"


def do(cluster, code):
    try:
        return cluster.write(["do", {"code": code}])
    except CommandError as error:
        return error.reason


def fill(cluster, size):
    return next(n for n in range(1000) if do(cluster, ADD.format(size)) == "full")


@pytest.fixture
def full():
    with Deployment(module_of(SOURCE).App, bounds=Bounds(quota_bytes=100_000)) as cluster:
        assert fill(cluster, 10_000) == 9
        fill(cluster, 1)
        yield cluster


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("self.rows[0] += 'x' * 200", "full"),
        ("self.enqueue('jobs', 'x' * 10_000)", "full"),
        ("self.start_timer('large', 99, self.do, 'x' * 10_000)", "full"),
        ("self.rows[0] = 'y' * 10_000", None),
        ("del self.rows[0]", None),
        ("del self.rows[10]; self.audit[10] = 'x' * 500", None),
        ("self.start_timer('purge', 99, self.do, 'pass')", None),
    ],
)
def test_a_full_state_takes_only_what_does_not_grow_or_cleans_up(full, code, reason):
    assert do(full, code) == reason


def test_the_status_warns_and_a_deletion_makes_room(full):
    status = full.nodes[full.leader].status()
    assert 99_800 < status["state_bytes"] <= status["quota_bytes"] == 100_000
    assert "quota-full" in [each["kind"] for each in status["problems"]]
    full.crash(full.leader)
    assert do(full, "self.audit[0] = 'x' * 500") == "full"
    assert [do(full, each) for each in ("del self.rows[0]", "self.audit[0] = 'x' * 500")] == [
        None
    ] * 2


def test_an_import_is_refused_too(full):
    line = '{"key": 1, "value": "%s"}' % ("x" * 500)
    full.write(["$data", "stage", "audit", b"id", True, [[1, line]]])
    with pytest.raises(CommandError, match="past its quota"):
        full.write(["$data", "import", "audit", b"id", 1])


def test_a_state_from_before_quotas_can_grow_by_a_quarter_once(monkeypatch):
    app = module_of(SOURCE).App
    monkeypatch.setattr(Quota, "record_inherited", lambda *_: [])
    with Deployment(app, nodes=1) as cluster:
        for _ in range(18):
            do(cluster, ADD.format(100_000))
        monkeypatch.undo()
        monkeypatch.setattr(
            memory, "automatic_quota", lambda _, it, own=memory.automatic_quota: own(1, it)
        )
        for expected in (4, 0):
            cluster.deploy(app)
            assert fill(cluster, 100_000) == expected


def test_the_size_is_the_same_after_a_restore():
    first = Release(SOURCE).do(ADD.format(500)).do(ADD.format(70)).do("self.rows[0] = ''")
    first.do("self.audit[5] = self.rows.pop(1)")
    assert first.then(SOURCE).machine.quota.used_bytes == first.machine.quota.used_bytes > 70


def test_the_stored_rows_keep_their_format():
    machine = Release(SOURCE).machine
    assert machine.store[FIELDS].get(b"_raft_inherited") == b"\x00"
    assert machine.attempts_write(2) == (FIELDS, b"_raft_attempts", b"\x02")
    machine.store.put([(FIELDS, b"_raft_inherited", b"\xcd\x01\x00"), machine.attempts_write(2)])
    assert (machine.quota.inherited_bytes, machine.migration_attempts()) == (256, 2)


def test_a_client_cannot_put_jobs_far_beyond_the_quota(full):
    queue = full.blocking_coordination().queue("jobs")
    queue.put("x" * 500)
    with pytest.raises(LimitReached, match="in jobs and keys"):
        queue.put("x" * 500)
