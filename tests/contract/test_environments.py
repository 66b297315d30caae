"""The asyncio and blocking APIs where Python services run: forks, gevent, signals, the exit."""

from __future__ import annotations

import asyncio
import gc
import json
import os
import socket
import subprocess
import sys
import textwrap
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partialmethod
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import pytest

from raft.aio import AsyncClient, AsyncCoordination
from raft.blocking import BlockingClient, BlockingCoordination
from raft.errors import AlreadyHeld, LeaseLost
from raft.testing.processes import ProcessCluster
from tests.contract.callers import IS_INTERRUPTED, interrupted_at, until
from tests.tiers import ci_and_deep

pytestmark = pytest.mark.integration

EXAMPLES = Path(__file__).parents[2] / "examples" / "coordination"
PATCH = "from gevent import monkey; monkey.patch_all()\n"
IMPORTS = """
import asyncio, os, sys, threading, time
from raft.aio import AsyncClient, AsyncCoordination
from raft.blocking import BlockingClient, BlockingCoordination
from raft.errors import *
ADDRESS = sys.argv[1]
"""


def said(address: str, program: str, first: str = "") -> str:
    """Run a program; it must end well, and without a word on stderr."""
    text = first + IMPORTS + textwrap.dedent(program)
    if "gevent" in text:
        pytest.importorskip("gevent")
    words = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", text, address]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def locks(admin: Any, name: str) -> list[Any]:
    return [row for row in admin.read(["locks", 1000]) if row[0] == name]


@IS_INTERRUPTED
def test_an_interrupt_anywhere_in_a_block_leaks_no_lock(address: str, admin: Any) -> None:
    with BlockingCoordination(address, lease_seconds=600, timeout_seconds=30) as c:
        lock, kept = c.lock("interrupted"), []
        for number in range(1, 1000):
            try:
                with interrupted_at(number), lock:
                    pass
            except KeyboardInterrupt as error:
                # The release must not depend on the end of the traceback.
                kept.append(error)
            else:
                break
            assert until(lambda: not locks(admin, "interrupted"), 10), number
    assert 30 < len(kept) < 999


def test_an_interrupt_while_the_background_thread_starts_leaves_no_dead_one() -> None:
    program = """
import os
from raft.bridge import thread
from tests.contract.callers import interrupted_at
for number in range(1, 100):
    try:
        with interrupted_at(number):
            thread.current_thread()
    except KeyboardInterrupt:
        found = thread._threads.pop(os.getpid(), None)
        assert found is None or found._thread.is_alive(), number
    else:
        break
assert 3 < number < 99
"""
    subprocess.run([sys.executable, "-c", program], check=True, cwd=Path(__file__).parents[2])


def test_a_second_read_lock_does_not_wait_behind_a_writer(address: str, admin: Any) -> None:
    with BlockingCoordination(address, timeout_seconds=30) as c, ThreadPoolExecutor(1) as pool:
        with c.read_lock("rw"):
            with c.read_lock("rw"):
                pass
            with pytest.raises(AlreadyHeld):
                c.write_lock("rw").acquire()
            writing = pool.submit(c.write_lock("rw").run, lambda: "written")
            assert until(lambda: locks(admin, "rw")[0][4])
            with pytest.raises(AlreadyHeld, match="writer"):
                c.read_lock("rw").acquire()
        assert writing.result() == "written"


def test_a_generator_that_is_garbage_cleans_up_under_its_lock(address: str, admin: Any) -> None:
    seen = []

    def rows(cycle: list[Any]):
        with c.lock("garbage") as hold:
            try:
                yield
            finally:
                seen.append(c.commit([hold.proof], [])[0])

    with BlockingCoordination(address, lease_seconds=600, timeout_seconds=30) as c:
        cycle: list[Any] = []
        cycle.append(rows(cycle))
        next(cycle[0])
        del cycle
        gc.collect()
        assert (seen, locks(admin, "garbage")) == ([True], [])


def test_guarded_work_runs_on_the_caller_s_loop_and_ends_with_the_lease(address: str) -> None:
    async def work(seconds: float) -> Any:
        await asyncio.sleep(seconds)
        return threading.current_thread()

    async def main() -> None:
        client = AsyncClient(address, timeout_seconds=30)
        async with client, AsyncCoordination(client) as c, c.lease() as lease:
            assert await lease.guard(work(0)) is threading.current_thread()
            asyncio.get_running_loop().call_later(0.01, lease.abandon)
            with pytest.raises(LeaseLost):
                await lease.guard(work(60))
            assert lease.lost.done()
            with pytest.raises(AlreadyHeld):
                await c.lock("run").run(c.lock("run").run, work, 0)

    asyncio.run(main())


@pytest.mark.slow
def test_a_cancelled_block_does_not_wait_for_a_cluster_that_hangs(tmp_path: Path) -> None:
    async def main() -> None:
        client = AsyncClient(cluster.addresses, timeout_seconds=60)
        async with client, AsyncCoordination(client, lease_seconds=600) as c:
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as limit, c.lock("l"):
                    cluster.pause("node1")
                    limit.reschedule(0)
                    await asyncio.sleep(600)
            cluster.resume("node1")
            await c.lock("l").acquire(30)

    cluster = ProcessCluster(tmp_path, 1, machine="coordination")
    try:
        cluster.start_processes()
        asyncio.run(asyncio.wait_for(main(), 100))
    finally:
        cluster.destroy()


@pytest.mark.parametrize("first", ["", PATCH], ids=["threads", "gevent"])
def test_a_child_has_a_lease_of_its_own_and_nothing_of_its_parent(address: str, first: str) -> None:
    program = """
        c = BlockingCoordination(ADDRESS, timeout_seconds=30)
        made_before = c.lock("child")
        with c, c.lock("parent") as hold:
            if child := os.fork():
                os.waitpid(child, 0)
                print(c.commit([hold.proof], [])[0], bool(made_before.try_acquire()))
            else:
                own = made_before.acquire()
                print(own.lease.id != hold.lease.id, c.lock("parent").try_acquire(), end=" ")
                print(hold.lease.is_lost, hold.release(), end=" ")
    """
    assert said(address, program, first) == "True None True False True True\n"


def test_a_child_of_an_asyncio_program_has_a_session_of_its_own(address: str) -> None:
    program = """
        client = AsyncClient(ADDRESS, timeout_seconds=30)
        asyncio.run(client.write(["set", "forked", 0]))
        if child := os.fork():
            os.waitpid(child, 0)
        print(asyncio.run(client.write(["add", "forked", 1])))
    """
    assert said(address, program) == "1\n2\n"


@pytest.mark.parametrize("kind", ["BlockingClient", "AsyncClient"])
def test_a_parent_and_its_child_write_many_at_once_and_each_once(address: str, kind: str) -> None:
    program = f"""
        client = {kind}(ADDRESS, timeout_seconds=30)
        async def taken(outcomes):
            return [each async for each in outcomes]
        def added(count):
            outcomes = client.write_many([["add", f"many/{kind}/{{os.getpid()}}", 1]] * count)
            return list(outcomes) if "Blocking" in "{kind}" else asyncio.run(taken(outcomes))
        added(1)
        child = os.fork()
        first = 2 if child else 1
        is_right = added(3000) == list(range(first, first + 3000))
        if child:
            os.waitpid(child, 0)
        print(is_right)
    """
    assert said(address, program) == "True\nTrue\n"


@pytest.mark.slow
def test_under_gevent_a_child_does_not_renew_its_parent_s_lease(address: str) -> None:
    program = """
        BlockingCoordination(ADDRESS, lease_seconds=1).lock("orphan").acquire()
        if not os.fork():
            client = BlockingClient(ADDRESS)
            while any(row[0] == "orphan" for row in client.read(["locks", 1000])):
                time.sleep(0.05)
            print("free", flush=True)
        os._exit(0)
    """
    assert said(address, program, PATCH) == "free\n"


def test_gevent_may_patch_until_the_first_call(address: str) -> None:
    program = """
        c, client = BlockingCoordination(ADDRESS, timeout_seconds=30), BlockingClient(ADDRESS)
        import gevent.monkey; gevent.monkey.patch_all(ssl=False)
        def work():
            with c.lock("greenlets"):
                return client.write(["add", "greenlets", 1], 30)
        print(sorted(each.get() for each in [gevent.spawn(work) for _ in range(50)])[-1])
    """
    assert said(address, program) == "50\n"
    program = """
        c = BlockingCoordination(ADDRESS, timeout_seconds=30)
        c.get("k")
        import gevent.monkey; gevent.monkey.patch_all(ssl=False)
        try:
            c.get("k")
        except BadConfiguration as error:
            print("patch it before" in str(error))
    """
    assert said(address, program) == "True\n"


def test_the_process_ends_with_open_blocks_and_finalizers(address: str, admin: Any) -> None:
    program = """
        import atexit
        c = BlockingCoordination(ADDRESS, timeout_seconds=30)
        class Store:
            def __init__(self): self.c = c
            def __del__(self): self.c.close()
        def rows():
            with c.lock("suspended"):
                yield
        store, found = Store(), rows()
        next(found)
        atexit.register(lambda: print(c.get("nothing")))
    """
    assert said(address, program) == "None\n"


def test_threads_start_one_reactor_where_there_is_neither_poll_nor_fcntl(address: str) -> None:
    first = (
        "import select, sys, twisted.internet.posixbase, twisted.internet.endpoints\n"
        "del select.poll; sys.modules['fcntl'] = None; sys.setswitchinterval(1e-5)"
    )
    program = """
        def work():
            start.wait()
            with BlockingCoordination(ADDRESS, timeout_seconds=30) as c:
                c.get("k")
        start, threads = threading.Barrier(16), [threading.Thread(target=work) for _ in range(16)]
        for act in (threading.Thread.start, threading.Thread.join):
            list(map(act, threads))
        found = BlockingClient(ADDRESS).read(["get", "-"], 30)
        print([each.name for each in threading.enumerate()], found)
    """
    assert said(address, program, first) == "['MainThread', 'raft reactor'] None\n"


SERVERS = {
    "gunicorn-sync": "gunicorn --preload -w 2 -b fd://{fd} with_flask:app",
    "gunicorn-threads": "gunicorn --preload -w 2 --threads 4 -b fd://{fd} with_flask:app",
    "gunicorn-gevent": "gunicorn --preload -w 2 -k gevent -b fd://{fd} with_flask:app",
    "uvicorn": "uvicorn --fd {fd} with_fastapi:app",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ci_and_deep(SERVERS, 2))
def test_a_real_server_sells_each_seat_once(name: str, address: str, tmp_path: Path) -> None:
    for needed in ("flask", "fastapi", "gevent", "gunicorn", "uvicorn"):
        if not find_spec(needed):
            pytest.skip("needs the dependency group `servers`")

    def sell(_: int) -> int:
        with urlopen(Request(f"http://127.0.0.1:{port}/{name}", method="POST"), timeout=60) as got:
            return json.load(got)["seat"]

    with socket.create_server(("127.0.0.1", 0)) as listener, (tmp_path / "log").open("w") as log:
        port, fd = listener.getsockname()[1], listener.fileno()
        variables = {"RAFT_ENDPOINTS": address, "PYTHONPATH": str(EXAMPLES), "HOME": str(tmp_path)}
        server = subprocess.Popen(
            [sys.executable, "-m", *SERVERS[name].format(fd=fd).split()],
            cwd=tmp_path,
            env=os.environ | variables,
            pass_fds=[fd],
            stdout=log,
            stderr=log,
        )
        try:
            with ThreadPoolExecutor(12) as pool:
                seats = sorted(pool.map(sell, range(120)))
        finally:
            server.terminate()
            server.wait(60)
    assert seats == list(range(1, 121))
    assert "Traceback" not in (tmp_path / "log").read_text()


DAEMON = """
import gc, socket
client = {kind}(ADDRESS, timeout_seconds=30)
client.get("daemon") if hasattr(client, "get") else client.read(["get", "daemon"])
if {fork}:
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
os.closerange(3, 1024)
pairs = [socket.socketpair() for _ in range(8)]
try:
    {use}
except BadConfiguration as error:
    print(error)
del client
gc.collect()
for ends in pairs:
    for sender, receiver in ends, ends[::-1]:
        sender.send(b"own")
        assert receiver.recv(100) == b"own"
"""
WRITE = "client.write(['set', 'daemon', 1])"


@pytest.mark.parametrize(
    ("kind", "fork", "use", "is_refused"),
    [
        ("BlockingClient", "os.fork()", WRITE, False),
        ("BlockingClient", "False", WRITE, False),
        ("BlockingClient", "os.fork()", "pass", False),
        ("BlockingClient", "False", "client.close()", False),
        ("BlockingCoordination", "os.fork()", "client.set('daemon', 1)", False),
        ("BlockingCoordination", "False", "client.set('daemon', 1)", True),
    ],
)
def test_a_daemon_keeps_the_descriptors_that_it_opens(
    address: str, kind: str, fork: str, use: str, is_refused: bool
) -> None:
    output = said(address, DAEMON.format(kind=kind, fork=fork, use=use))
    assert ("has closed the client's file descriptors" in output) is is_refused


def test_a_blocking_client_runs_no_finalizer_which_would_swallow_ctrl_c(address, monkeypatch):
    gc.collect()
    ran = []
    monkeypatch.setattr(weakref.finalize, "__call__", partialmethod(noted_call, ran))
    with BlockingClient(address.replace("127.0.0.1", "localhost"), timeout_seconds=30) as client:
        client.read(["get", "finalizers"])
    del client
    gc.collect()
    assert ran
    assert not any(ran)


def noted_call(finalizer, ran, dead_reference=None, call=weakref.finalize.__call__):
    ran.append(dead_reference)
    return call(finalizer)
