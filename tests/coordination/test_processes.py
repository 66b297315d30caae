"""Real processes: kills and stops, the command line, the doors without Twisted, the examples."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from raft.aio import AsyncClient, AsyncCoordination
from raft.blocking import BlockingClient, BlockingCoordination
from raft.cli.main import raft as command_line
from raft.errors import BadConfiguration, LeaseLost, RaftError, Unauthorized
from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow]

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples" / "coordination"
RAFT = ("-c", "from raft.cli.main import main; main()")
TWISTD = ("-c", "from twisted.scripts.twistd import run; run()", "--pidfile=", "-ny")
PATIENCE = 60


def until(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with suppress(RaftError, OSError, ValueError, LookupError):
            if found := condition():
                return found
        time.sleep(0.05)
    raise AssertionError(f"it never happened; now: {condition()!r}")


@pytest.fixture
def python(tmp_path: Path) -> Iterator[Any]:
    """Start programs; `said()` of each returns what it has printed."""
    started: list[Any] = []

    def start(*arguments: object, **variables: object) -> Any:
        path = tmp_path / f"{len(started)}.out"
        environment = os.environ | {name: str(value) for name, value in variables.items()}
        with path.open("w") as out:
            words = [sys.executable, *map(str, arguments)]
            process: Any = subprocess.Popen(
                words, stdout=out, stderr=out, cwd=ROOT, env=environment
            )
        process.said = path.read_text
        started.append(process)
        return process

    yield start
    for process in started:
        process.kill()
        process.wait()


@pytest.fixture
def files(tmp_path: Path) -> Iterator[ProcessCluster]:
    """The files of three nodes, of which none runs."""
    cluster = ProcessCluster(tmp_path / "cluster", machine="coordination")
    yield cluster
    cluster.destroy()


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    cluster = ProcessCluster(tmp_path_factory.mktemp("one"), 1, machine="coordination")
    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses) as client:
            client.read(["usage"], PATIENCE)
        yield cluster.addresses[0]
    finally:
        cluster.destroy()


@pytest.fixture
def door(address: str) -> Iterator[Any]:
    with BlockingCoordination(address, lease_seconds=PATIENCE, timeout_seconds=PATIENCE) as made:
        yield made


@pytest.fixture
def raft(address: str) -> Callable[..., str]:
    def call(*words: object) -> str:
        given = [*map(str, words), "-e", address, "-t", str(PATIENCE)]
        return CliRunner().invoke(command_line, given, catch_exceptions=False).output

    return call


def test_effects_never_overlap_after_a_stop_and_a_kill_under_load(
    files: ProcessCluster, python: Any, tmp_path: Path
) -> None:
    """sc-Q13: the active node stands still for two leases; the next is killed while it leads."""
    journal, lease_seconds, ended = tmp_path / "effects", 3, threading.Event()
    nodes = {
        id: python("-m", "tests.coordination.fenced", node.config_path, journal, lease_seconds)
        for id, node in files.nodes.items()
    }

    def active() -> str:
        return max(map(str.split, journal.read_text().splitlines()), key=lambda row: int(row[0]))[1]

    def fences() -> list[int]:
        _, changes = client.read(["changes", "fence", 0, 10_000], PATIENCE)
        return [items[0][1] for _, items in changes]

    def suspend_a_running_child() -> str | None:
        # A stall of the host makes a child stop in good time, and then nothing becomes overdue.
        process = nodes[id := active()]
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        if process.said().count("started") > process.said().count("stopping"):
            return id
        process.send_signal(signal.SIGCONT)
        return None

    async def load() -> None:
        async with AsyncClient(files.addresses) as client:
            while not ended.is_set():
                writes = [client.write(["delete", "load"]) for _ in range(100)]
                await asyncio.gather(*writes, return_exceptions=True)
                await asyncio.sleep(0.05)

    with ThreadPoolExecutor() as pool, BlockingClient(files.addresses) as client:
        until(fences)
        stopped = until(suspend_a_running_child)
        pool.submit(asyncio.run, load())
        try:
            time.sleep(2 * lease_seconds)
            until(lambda: active() != stopped)
            nodes[stopped].send_signal(signal.SIGCONT)
            until(lambda: "overdue" in nodes[stopped].said())
            killed = active()
            until(lambda: client.leader()[0] == killed or client.transfer_leadership(killed))
            nodes[killed].kill()
            until(lambda: active() != killed)
        finally:
            ended.set()
        until(lambda: len(set(fences())) >= 2)
        assert (tokens := fences()) == sorted(tokens)
    tokens = list(map(int, journal.read_text().split()[::2]))
    assert len(set(tokens)) >= 3
    # The stop may come between one check and its effect: the case for which there are tokens.
    assert sum(token < max(tokens[: at + 1]) for at, token in enumerate(tokens)) <= 1


def test_a_survivor_gives_greater_tokens_than_the_lost_nodes(
    files: ProcessCluster, python: Any
) -> None:
    files.start_processes()
    with BlockingClient(files.addresses, timeout_seconds=PATIENCE) as client:
        lease = client.write(["lease", 3600])
        token = client.write(["acquire", lease, "l", bytes(8), 1, 1])
        until(lambda: client.status("node1")["last_applied"] >= token)
        files.kill("node1")
        lost = [client.write(["acquire", lease, str(n), bytes(8), 1, 1]) for n in range(30)]
    files.destroy()
    node = files.node("node1")
    recovery = python(*RAFT, "recover", node.data_directory, "--yes")
    assert recovery.wait(PATIENCE) == 0, recovery.said()
    node.start()
    with BlockingCoordination(node.address, timeout_seconds=PATIENCE) as door:
        assert until(lambda: door.lock("l").try_acquire()).token > max(lost)


def test_with_tls_a_reader_watches_a_writer_locks_and_an_admin_revokes(tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path, 1, machine="coordination", tls=True)

    def connect(kind: Any, role: str) -> Any:
        return kind(cluster.addresses, tls=cluster.credentials(role), timeout_seconds=PATIENCE)

    try:
        cluster.start_processes()
        with connect(BlockingCoordination, "writer") as writer, writer.lease(5) as lease:
            writer.set("k", 1, lease=lease)
            with connect(BlockingCoordination, "reader") as reader:
                assert next(reader.watch("k", after=0)).items == [("k", 1)]
                with pytest.raises(Unauthorized):
                    reader.lock("l").acquire()
            lease.renewed.result(PATIENCE)
            with connect(BlockingClient, "writer") as client, pytest.raises(Unauthorized):
                client.write(["revoke", lease.id])
            with connect(BlockingClient, "admin") as client:
                assert client.write(["revoke", lease.id])
            lease.lost.result(PATIENCE)
    finally:
        cluster.destroy()


def test_raft_lock_passes_on_token_and_exit_code(python: Any, address: str, door: Any) -> None:
    def lock(*words: str) -> Any:
        return python(*RAFT, "lock", "job", "-e", address, "-t", PATIENCE, *words)

    with door.lock("job") as hold:
        waiting = lock("--", "sh", "-c", "echo $RAFT_LOCK_TOKEN; exit 9")
        assert lock("--no-wait", "true").wait(PATIENCE) == 75
        assert not waiting.said()
    assert waiting.wait(PATIENCE) == 9
    assert int(waiting.said()) > hold.token
    assert lock("no-such-program").wait(PATIENCE) == 127


@pytest.mark.parametrize(("how", "code"), [("revoke", 76), ("kill", -9), ("terminate", 143)])
def test_raft_lock_leaves_no_process_behind(
    python: Any, address: str, raft: Any, tmp_path: Path, how: str, code: int
) -> None:
    os.mkfifo(fifo := tmp_path / "alive")
    script = (
        "trap '' TERM; " if how == "revoke" else ""
    ) + f"(echo up; exec sleep 100) >{fifo} & wait"
    with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb", 0) as alive:
        locked = python(*RAFT, "lock", how, "-e", address, "-t", PATIENCE, "--", "sh", "-c", script)
        until(alive.read)
        rows = json.loads(raft("coordination", "locks", "--json"))
        ((lease,),) = [row["leases"] for row in rows if row["name"] == how]
        assert f":{locked.pid}" in raft("coordination", "leases")
        if how == "revoke":
            raft("coordination", "revoke", lease)
        else:
            getattr(locked, how)()
        assert locked.wait(PATIENCE) == code
        until(lambda: alive.read() == b"")


def test_raft_kv_and_raft_watch(python: Any, address: str, raft: Any, door: Any) -> None:
    watch = python(*RAFT, "watch", "w/", "--reload", "-e", address, "-t", PATIENCE)
    until(watch.said)
    assert raft("kv", "cas", "--absent", "w/a", "1") == raft("kv", "set", "w/a", "2") == ""
    assert "another value" in raft("kv", "cas", "w/a", "1", "3")
    assert (raft("kv", "get", "w/a"), raft("kv", "scan", "w/")) == ("2\n", "w/a\t2\n")
    assert int(raft("kv", "count")) == len(door.scan())
    raft("kv", "delete", "w/a")
    until(lambda: watch.said().count("\n") == 4)
    lines = [(each["set"], each["deleted"]) for each in map(json.loads, watch.said().splitlines())]
    assert lines == [({}, []), ({"w/a": "1"}, []), ({"w/a": "2"}, []), ({}, ["w/a"])]
    watch.terminate()
    assert watch.wait(PATIENCE) == 130
    for most in (1, 100_000):
        raft("write", json.dumps(["limits", {"history": most}]))
    gap = python(*RAFT, "watch", "w/", "--after", 0, "-e", address, "-t", PATIENCE)
    assert gap.wait(PATIENCE) == 4


def test_failed_items_and_timers_on_the_command_line(raft: Any, door: Any) -> None:
    id = door.queue("bad").put("\x1b[2J", attempts=1)
    for verb in ("retry", "drop"):
        door.queue("bad").get().back()
        assert "bad 0 0 0 1 0" in " ".join(raft("coordination", "queues").split())
        assert "u001b" in raft("coordination", "failed", "bad")
        assert raft("coordination", verb, "bad", id) == ""
    assert "no failed item" in raft("coordination", "drop", "bad", id)
    raft("write", '["schedule", "far", 8000000000, null, ["delete", "k"]]')
    assert "2223-07-06" in raft("coordination", "timers")
    door.schedule("leap", cron="0 9 29 2 *", zone="Asia/Tokyo", operation=["delete", "k"])
    until(lambda: "-02-29 00:00:00 UTC" in " ".join(raft("coordination", "timers").split()))
    _, leap = json.loads(raft("coordination", "timers", "--json"))
    assert (leap["every"], leap["cron"], leap["zone"]) == (None, "0 9 29 2 *", "Asia/Tokyo")


def test_threads_share_a_blocking_door(door: Any) -> None:
    def add() -> None:
        door.set("shared", door.counter("shared").get() + 1)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(door.lock("shared").run, [add] * 20))
    assert door.get("shared").value == 20
    with door.lease() as lease:
        lost = door.lock("shared", lease=lease).acquire().lost
    assert lost.result(PATIENCE) is None
    with pytest.raises(BadConfiguration):
        BlockingCoordination("nonsense")


def test_a_cancelled_task_loses_no_lock_item_or_change(address: str) -> None:
    async def cancel_late(work: Any) -> None:
        task = asyncio.ensure_future(work)
        await asyncio.sleep(0)
        time.sleep(0.3)  # The result is there, and the loop has not seen it.
        task.cancel()

    async def main() -> None:
        client = AsyncClient(address, timeout_seconds=PATIENCE)
        async with asyncio.timeout(PATIENCE), client, AsyncCoordination(client) as c:
            async with c.watch("late") as watch:
                await asyncio.gather(c.set("late", 1), c.queue("late").put(1))
                for work in (c.lock("late").acquire(), c.queue("late").get(), anext(watch)):
                    await cancel_late(work)
                assert (await c.queue("late").get()).attempt == 1
                assert (await anext(watch)).items == [("late", 1)]
            assert [change async for change in watch] == []
            hold = await c.lock("late").acquire()

            async def lose() -> None:
                await hold.lease.end()
                await asyncio.Event().wait()

            with pytest.raises(LeaseLost):
                await c.lock("work").run(lose)
            await hold.lost

    asyncio.run(main())


def test_a_grant_that_waited_for_a_blocked_loop_starts_no_work(address: str, door: Any) -> None:
    async def main() -> None:
        client = AsyncClient(address, timeout_seconds=PATIENCE)
        async with client, AsyncCoordination(client) as c, c.lease(PATIENCE) as lease:
            with door.lock("stale"):
                task = asyncio.ensure_future(c.lock("stale", lease=lease).run(ran.append, 1))
                await asyncio.sleep(0)
            time.sleep(0.3)
            lease.abandon()
            with pytest.raises(LeaseLost):
                await task

    ran: list[int] = []
    asyncio.run(main())
    assert not ran


def shown_in(guide: str) -> str:
    """Return the output that a guide shows for its program."""
    text = (ROOT / "docs/howto/coordination" / guide).read_text()
    return text.split("```text\n")[1].split("```")[0]


PRINTS = {
    "leader_loop": "beat 1\nbeat 2\nbeat 3\n",
    "with_asyncio": "visits 3\n",
    "from_kazoo": "[('app/colour', 'green')]\n['workers/7']\nleading\nhello\n",
    "from_pysyncobj": "3\n5\njob\nlocked\n",
    "scheduled_jobs": "hello 1\nhello 2\nhello 3\n",
    "fenced_lock": (
        "free while it is held: False\nlarger fencing token: True\n"
        "the second holder may write: True\nthe first holder may write: False\n"
    ),
    "watched_keys": shown_in("keys.md"),
    "work_queue": "killed a worker\n" * 3 + "sum 820\n",
}


@pytest.mark.parametrize("name", PRINTS)
def test_an_example_prints_what_it_should(python: Any, address: str, name: str) -> None:
    example = python(EXAMPLES / f"{name}.py", address)
    assert (example.wait(2 * PATIENCE), example.said()) == (0, PRINTS[name])


def test_the_examples_are_short_and_their_tests_pass(python: Any) -> None:
    assert all(path.read_text().count("\n") <= 100 for path in EXAMPLES.glob("*.*"))
    tests = python(
        "-m", "pytest", "-c", os.devnull, "--rootdir", EXAMPLES, "-p", "no:cacheprovider", EXAMPLES
    )
    assert tests.wait(2 * PATIENCE) == 0, tests.said()


def test_the_configuration_service_follows(python: Any, address: str, door: Any) -> None:
    door.set("config/a", 1)
    service = python(EXAMPLES / "config_service.py", address)
    until(service.said)
    door.commit([], [["delete", "config/a"], ["set", "config/b", 2]])
    until(lambda: service.said() == "{'config/a': 1}\n{'config/b': 2}\n")


def test_the_singleton_of_the_manual_moves(python: Any, address: str) -> None:
    both = [python(*TWISTD, EXAMPLES / "singleton.tac", RAFT_ENDPOINTS=address) for _ in range(2)]
    (first,) = until(lambda: [each for each in both if "reminders sent" in each.said()])
    first.terminate()
    first.wait(PATIENCE)
    until(lambda: all("reminders sent" in each.said() for each in both))
    assert "Traceback" not in first.said()


@pytest.mark.skipif(not find_spec("celery"), reason="needs the dependency group `servers`")
def test_one_celery_beat_runs_and_another_takes_over(
    python: Any, address: str, raft: Any, tmp_path: Path
) -> None:
    (tmp_path / "proj.py").write_text(
        "from celery import Celery\n"
        "app = Celery(broker='memory://')\n"
        "app.conf.beat_schedule = {'report': {'task': 'report', 'schedule': 0.2}}\n"
    )
    guide = (ROOT / "docs/howto/coordination/recipes.md").read_text()
    _, *words = guide.split("```sh\n")[1].split("```")[0].split()
    variables = {
        "PATH": os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]]),
        "PYTHONPATH": os.pathsep.join([str(tmp_path), os.environ.get("PYTHONPATH", "")]),
        "RAFT_ENDPOINTS": address,
        "RAFT_TIMEOUT": PATIENCE,
    }
    both = [python(*RAFT, *words, "--loglevel=INFO", **variables) for _ in range(2)]
    (first,) = until(lambda: [each for each in both if "Sending due task" in each.said()])
    until(
        lambda: [1 for row in json.loads(raft("coordination", "locks", "--json")) if row["waiting"]]
    )
    assert [each for each in both if each.said()] == [first]
    first.terminate()
    first.wait(PATIENCE)
    until(lambda: all("Sending due task" in each.said() for each in both))


def test_the_site_goes_on_without_its_scheduler(files: ProcessCluster, python: Any) -> None:
    sites = {
        id: python(*TWISTD, EXAMPLES / "site.tac", RAFT_CONFIG=node.config_path, SITE_PORT=0)
        for id, node in files.nodes.items()
    }

    def scheduler(seen_by: str) -> str:
        port = int(sites[seen_by].said().split("Site starting on ")[1].split()[0])
        with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
            connection.request("GET", "/")
            return json.load(connection.getresponse())["job/by"]

    first = until(lambda: scheduler("node1"))
    sites.pop(first).kill()
    until(lambda: scheduler(min(sites)) != first)


def test_raft_write_takes_a_lock_with_a_place_in_base64(raft: Any) -> None:
    lease, place = int(raft("write", '["lease", 60]')), "AAECAwQFBgc="
    token = int(raft("write", json.dumps(["acquire", lease, "by hand", place, 1, 1])))
    assert int(raft("read", json.dumps(["place", "by hand", place]))) == token
    assert raft("write", json.dumps(["end", lease])) == "true\n"
