"""A real node lets a child check the snapshots of a hand-written state machine [RULES N10]."""

import json
import shutil
import threading
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred, succeed
from twisted.internet.threads import deferToThread
from zope.interface import implementer

import raft
from raft.errors import BadConfiguration, NodeStopped, StorageFull
from raft.formats.backup_file import verify
from raft.machines.overlaid import Overlaid
from raft.node.bounds import Bounds
from raft.node.recovery import backups
from raft.node.snapshots import checking, counting, generator_wait, policy, snapshots
from raft.runtime import forked
from tests.node.running import Nodes, outcome, until
from tests.replay.data import typed

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("forks")]


@pytest.fixture
def nodes(tmp_path):
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


@implementer(raft.IStateMachine)
class Counts:
    def __init__(self):
        self.rows = {}

    def apply(self, command, context):
        self.rows[command] = self.rows.get(command, 0) + 1

    def query(self, query):
        return self.rows.get(query)

    def snapshot(self):
        return [json.dumps({"rows": self.rows}).encode()]

    def restore(self, chunks):
        self.rows = json.loads(b"".join(chunks)).get("rows", {})


class Forgets(Counts):
    calls = 0

    def apply(self, command, context):
        self.calls += 1
        super().apply(command, context)


class ForgetsInItsClass(Counts):
    banned = []  # noqa: RUF012

    def apply(self, command, context):
        self.banned.append(command)


class CannotRestore(Counts):
    def restore(self, chunks):
        raise KeyError("a secret")


class SplitsItsRows(Counts):
    """While a snapshot is read, the former rows are set aside, deep within an attribute."""

    def __init__(self):
        self.tables = [{"rows": {}, "frozen": {}}]

    def apply(self, command, context):
        self.tables[0]["rows"][command[1]] = command[2]

    def snapshot(self):
        table = self.tables[0]
        table["frozen"], table["rows"] = table["rows"], {}
        yield json.dumps(table["frozen"]).encode()
        table["frozen"], table["rows"] = {}, table["frozen"] | table["rows"]

    def restore(self, chunks):
        self.tables = [{"rows": json.loads(b"".join(chunks)), "frozen": {}}]


class CopyOnWrite(Counts):
    def __init__(self):
        self.rows = Overlaid()

    def apply(self, command, context):
        self.rows.written[command[1]] = command[2]

    def snapshot(self):
        return self.rows.view(lambda rows: iter([json.dumps(rows).encode()]))

    def restore(self, chunks):
        self.rows = Overlaid(json.loads(b"".join(chunks)))


class Hangs(Counts):
    def restore(self, chunks):
        time.sleep(60)


async def started(nodes, machine, *commands, **changes):
    (node,) = await nodes.found("a", machine=machine, **changes)
    for command in commands:
        await node.write(command)
    return node


async def restarted(nodes, machine, **changes):
    former = nodes.all["a"]
    ports = nodes.fixed(former)
    await former.stopService()
    del nodes.all["a"]
    return nodes.start("a", machine, **ports, **changes)


def problems(node):
    return [each["kind"] for each in node.status()["problems"] if each["kind"] != "no-spare"]


def files(nodes):
    return [each.suffix for each in (nodes.path / "a").glob("snapshot-*")]


@pytest_twisted.ensureDeferred
async def test_a_right_snapshot_passes(nodes):
    node = await started(nodes, Counts(), "a")
    assert await node.take_snapshot() == node.replica.last_applied
    assert node.status()["snapshot_doubt"] == node.status()["snapshot_unchecked"] == ""
    assert json.loads((nodes.path / "a/filled").read_text())[2] == ["rows"]


@pytest.mark.parametrize(
    ("machine", "command", "text"),
    [
        (Forgets, "a", "back self.calls."),
        (ForgetsInItsClass, "a", "back self.banned."),
        (Counts, 7, "back self.rows."),
        (CannotRestore, "a", "in a new instance, at test_checking.py:"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_doubt_keeps_the_log(nodes, machine, command, text):
    node = await started(nodes, machine(), command)
    assert text in str(await outcome(node.take_snapshot()))
    assert text in node.status()["snapshot_doubt"]
    assert (node.status()["snapshot_index"], files(nodes)) == (0, [])


@pytest_twisted.ensureDeferred
async def test_a_start_makes_one_check_that_stores_nothing(nodes):
    class Counted(Forgets):
        def snapshot(self):
            taken.append(1)
            return super().snapshot()

    taken = []
    node = await started(nodes, Counted(), "a")
    await until(lambda: problems(node))
    assert (problems(node), files(nodes), taken) == (["snapshot-doubt"], [], [])


@pytest_twisted.ensureDeferred
async def test_a_child_takes_the_snapshot_whose_chunks_have_shown_later_commands(
    nodes, monkeypatch
):
    class Lazy(Counts):
        def snapshot(self):
            yield b" "
            while is_held():
                yield b""
            yield from super().snapshot()

    def is_held():
        return machine.rows["a"] < 2

    monkeypatch.setattr(generator_wait, "WAIT_SECONDS", 0.0)
    node = await started(nodes, machine := Lazy(), "a")
    taken = node.take_snapshot()
    await node.write("a")
    assert await taken == node.replica.last_applied
    assert (node.status()["snapshot_doubt"], files(nodes)) == ("", [".snap"])
    assert (await restarted(nodes, Counts())).replica.machine.rows == {"a": 2}


@pytest.mark.parametrize("machine", [SplitsItsRows, CopyOnWrite])
@pytest_twisted.ensureDeferred
async def test_an_open_snapshot_may_change_the_form_of_the_state(nodes, machine):
    node = await started(nodes, machine())
    for key in "ab":
        await node.write(["set", key, 1])
        assert await node.take_snapshot() == node.replica.last_applied
        assert node.status()["snapshot_doubt"] == node.status()["snapshot_unchecked"] == ""


def command(nodes, node, *words):
    return deferToThread(typed, *words, "-e", nodes.member(node).client_address)


@pytest_twisted.ensureDeferred
async def test_the_log_is_kept_for_any_number_of_periods_with_few_attempts(nodes):
    node = await started(nodes, Forgets(), bounds=Bounds(snapshot_entries=5))
    for _ in range(100):
        await node.write("a")
        await until(lambda: not node.components.snapshots.is_taking)
    status = node.status()
    assert (status["snapshot_index"], "self.calls" in status["snapshot_doubt"]) == (0, True)
    assert 2 <= status["snapshot_failed_count"] <= 7


@pytest_twisted.ensureDeferred
async def test_a_damaged_snapshot_is_not_replaced_by_a_faulty_one(nodes):
    node = await started(nodes, Forgets(), "a")
    node.components.snapshots.take_anew()
    assert "self.calls" in str(await outcome(node.take_snapshot()))
    assert files(nodes) == []


@pytest_twisted.ensureDeferred
async def test_the_verdict_outlasts_a_restart_without_a_check_until_the_code_changes(
    nodes, monkeypatch
):
    await outcome((await started(nodes, Forgets(), "a")).take_snapshot())
    monkeypatch.setattr(forked, "fork_obstacle", lambda: "it cannot fork")
    node = await restarted(nodes, Forgets())
    await node.when_ready()
    assert "back self.calls" in str(await outcome(node.take_snapshot()))
    node = await restarted(nodes, Counts())
    await node.when_ready()
    assert await node.take_snapshot() == node.replica.last_applied
    assert not (nodes.path / "a/kept-log").exists()


@pytest_twisted.ensureDeferred
async def test_an_operator_accepts_the_loss_for_one_snapshot(nodes):
    node = await started(nodes, Forgets(), "a")
    assert (await command(nodes, node, "snapshot")).code == 1
    await until(lambda: "snapshot-doubt" in problems(node))
    (problem,) = (each for each in node.status()["problems"] if each["kind"] == "snapshot-doubt")
    ran = await command(nodes, node, *problem["remedy"][-1]["run"].split()[1:])
    assert (ran.code, "as you have accepted: restore() does not" in ran.out) == (0, True)
    assert (node.status()["snapshot_doubt"], files(nodes)) == ("", [".snap"])
    await node.write("a")
    assert "back self.calls" in str(await outcome(node.take_snapshot()))


@pytest.mark.slow
@pytest.mark.parametrize("way_out", ["accept", "correct"])
@pytest_twisted.ensureDeferred
async def test_a_kept_log_leaves_the_space_for_a_snapshot(nodes, monkeypatch, way_out):
    class Corrected(Forgets):
        transient_attributes = ("calls",)

    def disk_usage(_):
        used = 0
        for each in [*(nodes.path / "a").glob("*.wal"), nodes.path / "a/kept-room"]:
            with suppress(FileNotFoundError):
                used += each.stat().st_size
        return SimpleNamespace(total=total_bytes, free=total_bytes - used)

    total_bytes = 12 << 20
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    node = await started(nodes, Forgets(), "a", segment_size_bytes=1 << 20)
    await outcome(node.take_snapshot())
    for _ in range(120):
        if isinstance(await outcome(node.write("a" * 100_000)), StorageFull):
            break
    assert node.status()["storage_full"]
    await until(lambda: (nodes.path / "a/kept-room").exists())
    room_bytes = disk_usage(None).free + (nodes.path / "a/kept-room").stat().st_size
    assert room_bytes >= node.status()["log_bytes"] // 2 > 1 << 20
    await until(lambda: {"disk-full", "snapshot-doubt"} <= set(problems(node)))
    (problem,) = (each for each in node.status()["problems"] if each["kind"] == "disk-full")
    if way_out == "accept":
        assert (await command(nodes, node, *problem["remedy"][-1]["run"].split()[1:])).code == 0
    else:
        node = await restarted(nodes, Corrected(), segment_size_bytes=1 << 20)
    await until(lambda: node.status()["snapshot_index"] and not node.status()["storage_full"])
    await node.write("a")
    # The class that is not corrected will need the space again.
    await until(lambda: (nodes.path / "a/kept-room").exists() is (way_out == "accept"))


@pytest_twisted.ensureDeferred
async def test_the_reserved_space_goes_to_a_snapshot_of_the_leader(nodes):
    node, room = await started(nodes, Forgets(), "a"), nodes.path / "a/kept-room"
    await until(room.exists)
    node.components.snapshots.make_room_for_leader()
    await until(lambda: not room.exists())
    node.components.snapshots.run_checks()
    await node.components.snapshots.idle()
    assert not room.exists()


@pytest.mark.parametrize("machine", [Counts, Forgets])
@pytest_twisted.ensureDeferred
async def test_a_restart_snapshot_is_checked(nodes, monkeypatch, machine):
    monkeypatch.setattr(checking.Checking, "check_first", lambda _: None)
    monkeypatch.setattr(machine, "restart_snapshots", True, raising=False)
    node = await started(nodes, machine(), "a")
    node.components.snapshots.policy.replay_limit_seconds = 1e-9
    await node.write("a")
    await until(lambda: (nodes.path / "a/restart.snap").exists() or node.status()["snapshot_doubt"])
    await until(lambda: not node.components.snapshots.is_taking)
    assert (nodes.path / "a/restart.snap").exists() is (machine is Counts)
    if machine is Counts:
        # The check takes a fork at least, and that counts towards the pause until the next one.
        assert node.components.snapshots.policy.replay_limit_seconds > policy.REPLAY_SECONDS


@pytest_twisted.ensureDeferred
async def test_another_form_is_named_and_the_log_is_compacted(nodes):
    class HasTuples(Counts):
        def apply(self, command, context):
            self.rows[command] = (1, 2)

    node = await started(nodes, HasTuples(), ADA)
    ran = await command(nodes, node, "snapshot")
    assert (ran.code, "self.rows[...] was a tuple, and is a list" in ran.out) == (0, True)
    await until(lambda: problems(node) == ["snapshot-form"])
    assert (files(nodes), ADA in str(node.status())) == ([".snap"], False)


@pytest_twisted.ensureDeferred
async def test_a_backup_is_served_in_spite_of_a_doubt_with_a_warning(nodes, tmp_path):
    node = await started(nodes, Forgets(), "a", "a")
    await until(lambda: problems(node))
    address = nodes.member(node).client_address
    ran = await deferToThread(typed, "backup", "-e", address, tmp_path / "backup")
    assert (ran.code, files(nodes)) == (0, [])
    assert "this backup may lack data: restore() does not bring back self.calls" in ran.err
    verified = await deferToThread(typed, "backup", "--verify", tmp_path / "backup")
    assert (verified.code, "intact" in verified.out) == (0, False)
    assert "back self.calls" in verified.out
    await node.write("a")
    with pytest.raises(BadConfiguration, match=r"self\.calls.*--accept-loss"):
        await node.restore(str(tmp_path / "backup"), replace=True)
    await node.restore(str(tmp_path / "backup"), replace=True, accept_loss=True)
    assert await node.read("a") == 2


@pytest.mark.parametrize("is_too_old", [False, True])
@pytest_twisted.ensureDeferred
async def test_a_backup_warns_of_a_check_that_is_too_slow(nodes, monkeypatch, tmp_path, is_too_old):
    monkeypatch.setattr(forked, "IDLE_SECONDS", 60)
    monkeypatch.setattr(backups, "CHECK_SHARE", 0)
    monkeypatch.setattr(checking, "MOST_POSTPONEMENTS", 0)
    node = await started(nodes, Hangs(), "a")
    taken = node.take_snapshot()
    if is_too_old:
        await node.write("a")
    address = nodes.member(node).client_address
    ran = await deferToThread(typed, "backup", "-e", address, "--wait", "4", tmp_path / "backup")
    assert (ran.code, "its snapshot did not end in time" in ran.err) == (0, True)
    assert verify(str(tmp_path / "backup")).meta.index == node.replica.last_applied
    assert ("backup could not wait" in node.status()["snapshot_unchecked"]) is is_too_old
    await node.stopService()
    assert isinstance(await outcome(taken), int if is_too_old else NodeStopped)
    assert files(nodes) == [".snap"] * is_too_old


@pytest.mark.parametrize("is_embedded", [False, True])
@pytest_twisted.ensureDeferred
async def test_a_backup_waits_for_its_check(nodes, monkeypatch, tmp_path, is_embedded):
    class Slow(Forgets):
        def restore(self, chunks):
            time.sleep(1.5)
            super().restore(chunks)

    monkeypatch.setattr(forked, "IDLE_SECONDS", 60)
    monkeypatch.setattr(checking, "BACKUP_WAIT_SECONDS", 0)
    node = await started(nodes, Slow(), "a")
    if is_embedded:
        monkeypatch.setattr(backups, "CHECK_SHARE", 0)
        await node.backup(str(tmp_path / "backup"))
        assert "back self.calls" in node.status()["snapshot_doubt"]
    else:
        assert "back self.calls" in (await node.components.frontend.backups.begin(60))[2]


@pytest_twisted.ensureDeferred
async def test_what_the_application_has_filled_or_registered_stays_in_the_child(nodes):
    keys, registry = {}, set()

    class Hosted(Counts):
        def __init__(self):
            self.rows, self.keys, self.locks = {}, keys, {}

        def register(self, name):
            if name not in self.locks:
                if name in registry:
                    raise ValueError("registered twice")
                registry.add(name)
                self.locks[name] = threading.Lock()

        def apply(self, command, context):
            self.register(command)
            super().apply(command, context)

        def restore(self, chunks):
            super().restore(chunks)
            self.register(self.keys["first"])

    node = await started(nodes, Hosted())
    keys["first"] = "a"
    await node.write("a")
    assert await node.take_snapshot() == node.replica.last_applied
    assert node.status()["snapshot_unchecked"] == ""


@pytest.mark.parametrize("reason", ["memory", "check_snapshots", "file"])
@pytest_twisted.ensureDeferred
async def test_a_snapshot_that_cannot_be_checked_counts(nodes, monkeypatch, tmp_path, reason):
    class Publishes(Forgets):
        check_snapshots = reason != "check_snapshots"

        def restore(self, chunks):
            (tmp_path / "published").touch()

    if reason == "memory":
        monkeypatch.setattr(checking, "unused_bytes", lambda: 1 << 20)
        monkeypatch.setattr(snapshots, "RETRY_SECONDS", 0)
    node = await started(nodes, Publishes(), "a")
    assert await node.take_snapshot() == node.replica.last_applied
    assert reason in node.status()["snapshot_unchecked"]
    expected = [] if reason == "check_snapshots" else ["snapshot-unchecked"]
    await until(lambda: problems(node) == expected)
    assert not (tmp_path / "published").exists()


@pytest_twisted.ensureDeferred
async def test_an_operators_request_lets_an_idle_node_try_a_check_again(nodes, monkeypatch):
    shortages = short_of_memory(monkeypatch, 100)
    node = await started(nodes, Forgets(), "a")
    index = await node.take_snapshot()
    await until(lambda: node.status()["snapshot_index"] == index)
    shortages.clear()
    await node._snapshot_by_request(frees_log=False, accepts_loss=False)
    node.components.snapshots.run_checks()
    await until(lambda: "back self.calls" in node.status()["snapshot_doubt"])
    assert node.status()["snapshot_unchecked"] == ""


def short_of_memory(monkeypatch, times):
    left = [1 << 20] * times
    monkeypatch.setattr(checking, "unused_bytes", lambda: left.pop() if left else 1 << 40)
    monkeypatch.setattr(checking, "RETRY_SECONDS", 0)
    monkeypatch.setattr(snapshots, "RETRY_SECONDS", 0)
    return left


@pytest.mark.parametrize("is_asked", [False, True])
@pytest_twisted.ensureDeferred
async def test_three_temporary_failures_do_not_let_a_snapshot_pass(nodes, monkeypatch, is_asked):
    monkeypatch.setattr(checking.Checking, "check_first", lambda _: None)
    short_of_memory(monkeypatch, 3)
    node = await started(nodes, Forgets(), "a", bounds=Bounds(snapshot_entries=10))
    if is_asked:
        assert "back self.calls" in str(await outcome(node.take_snapshot()))
    while not node.status()["snapshot_doubt"]:
        assert node.status()["snapshot_error"] == ""
        await node.write("a")
    assert (node.status()["snapshot_index"], node.status()["snapshot_unchecked"]) == (0, "")


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_the_check_after_a_start_is_repeated_until_it_has_a_verdict(nodes, monkeypatch):
    monkeypatch.setattr(checking, "MOST_POSTPONEMENTS", 1)
    monkeypatch.setattr(checking, "RECOVERY_SECONDS", 0)
    short_of_memory(monkeypatch, 2)
    node = await started(nodes, Forgets(), "a")
    await until(lambda: "memory" in node.status()["snapshot_unchecked"])
    await until(lambda: problems(node) == ["snapshot-doubt"])


@pytest_twisted.ensureDeferred
async def test_a_lock_that_another_thread_holds_does_not_stop_the_check(nodes):
    class Locked(Forgets):
        def __init__(self):
            self.rows, self.lock = {}, threading.Lock()

        def restore(self, chunks):
            with self.lock:
                super().restore(chunks)

    node = await started(nodes, machine := Locked(), "a")
    with machine.lock:
        assert "back self.calls" in str(await outcome(node.take_snapshot()))


class RenamesItsKey(Counts):
    def snapshot(self):
        return [json.dumps({"counts": self.rows}).encode()]

    def restore(self, chunks):
        self.rows = json.loads(b"".join(chunks)).get("counts", {})


class RenamesItsAttributeToo(Counts):
    def __init__(self):
        self.counts, self.next_id, self.name, self.lock = {}, 1, "shop", threading.Lock()

    def snapshot(self):
        return [json.dumps({"counts": self.counts}).encode()]

    def restore(self, chunks):
        self.counts = json.loads(b"".join(chunks)).get("counts", {})


class ReadsBothKeys(RenamesItsAttributeToo):
    def restore(self, chunks):
        (self.counts,) = json.loads(b"".join(chunks)).values()


class KeepsOnlyTheSum(RenamesItsAttributeToo):
    def restore(self, chunks):
        self.next_id += sum(json.loads(b"".join(chunks))["rows"].values())


class ParsesLater(Counts):
    def snapshot(self):
        return [self.text]

    def restore(self, chunks):
        self.text = b"".join(chunks)


@pytest.mark.parametrize("machine", [RenamesItsKey, RenamesItsAttributeToo])
@pytest_twisted.ensureDeferred
async def test_new_code_that_leaves_a_container_empty_does_not_start(nodes, machine):
    await (await started(nodes, Counts(), "a")).take_snapshot()
    with pytest.raises(raft.RaftError, match=r"has items in self\.rows"):
        await restarted(nodes, machine())
    (nodes.path / "a/filled").unlink()
    assert nodes.start("a", machine()).serves


@pytest.mark.parametrize("machine", [ReadsBothKeys, KeepsOnlyTheSum, ParsesLater])
@pytest_twisted.ensureDeferred
async def test_new_code_that_keeps_the_items_elsewhere_starts(nodes, machine):
    await (await started(nodes, Counts(), "a")).take_snapshot()
    assert (await restarted(nodes, machine())).serves


ADA = "ada@example.org"


class KeepsPhones(Counts):
    def __init__(self):
        self.rows, self.phones = {}, {}

    def apply(self, command, context):
        super().apply(command, context)
        self.phones[command] = f"555-{context.index}"

    def snapshot(self):
        return [json.dumps(vars(self)).encode()]

    def restore(self, chunks):
        self.__init__()
        vars(self).update(json.loads(b"".join(chunks)))


@pytest.mark.parametrize("record", ["snapshot", "stop", "crash"])
@pytest_twisted.ensureDeferred
async def test_a_rollback_serves_and_keeps_the_data_of_the_newer_release(
    nodes, monkeypatch, record
):
    node = await started(nodes, newer := KeepsPhones(), ADA)
    if record == "snapshot":
        await node.take_snapshot()
    elif record == "crash":
        await until(lambda: (nodes.path / "a/filled").exists())
    if record != "stop":
        monkeypatch.setattr(node.components.snapshots.checking, "work", None)
    for _ in range(2):
        node = await restarted(nodes, Counts())
        await node.when_ready()
        await node.write("bob")
        assert "lacks self.phones, where" in str(await outcome(node.take_snapshot()))
    node = await restarted(nodes, returned := KeepsPhones())
    await node.when_ready()
    assert await node.take_snapshot() == node.replica.last_applied
    assert returned.phones[ADA] == newer.phones[ADA]
    assert ADA not in (nodes.path / "a/filled").read_text()


@pytest.mark.parametrize("step", ["declare", "accept"])
@pytest_twisted.ensureDeferred
async def test_one_step_accepts_a_deliberate_removal(nodes, step):
    class Declares(Counts):
        transient_attributes = ("phones",) if step == "declare" else ()

    await (await started(nodes, KeepsPhones(), ADA)).take_snapshot()
    node = await restarted(nodes, Declares())
    if step == "accept":
        await until(lambda: problems(node) == ["snapshot-doubt"])
        assert (await command(nodes, node, "snapshot", "--accept-loss")).code == 0
    await node.when_ready()
    await node.write("bob")
    assert await node.take_snapshot() == node.replica.last_applied
    assert node.status()["snapshot_doubt"] == ""


@pytest.mark.parametrize("is_clean", [False, True])
@pytest_twisted.ensureDeferred
async def test_a_field_that_was_blank_at_the_last_count_is_protected_after_a_crash(
    nodes, monkeypatch, is_clean
):
    class GetsPhonesLater(KeepsPhones):
        apply = Counts.apply

        def __init__(self):
            super().__init__()
            self.is_verbose = False

        def snapshot(self):
            return [json.dumps({"rows": self.rows, "phones": self.phones}).encode()]

    node = await started(nodes, GetsPhonesLater(), ADA)
    await until(lambda: (nodes.path / "a/filled").exists())
    await node.take_snapshot()
    if not is_clean:
        monkeypatch.setattr(counting.Counting, "count_at_stop", lambda _: succeed(None))
    node = await restarted(nodes, Counts())
    await node.when_ready()
    assert ("lacks self.phones, where" in str(await outcome(node.take_snapshot()))) is not is_clean
