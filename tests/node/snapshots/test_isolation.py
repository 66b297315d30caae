"""A forked child changes nothing outside itself, and never keeps its parent waiting for long."""

import ctypes
import mmap
import os
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from functools import partial
from operator import call
from types import SimpleNamespace

import pytest

from raft.runtime import bare_fork, forked
from raft.runtime.forked import Child, ChildFailed, TemporaryFailure, fork_obstacle

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("forks")]


@pytest.fixture(autouse=True, params=["", "uploads"], ids=["alone", "beside a thread"])
def other_thread(request, monkeypatch):
    """Choose the kind of fork, whatever threads earlier tests have left."""
    if request.param and (lacking := bare_fork.bare_fork_obstacle()):
        pytest.skip(f"needs {lacking}")
    monkeypatch.setattr(forked, "other_thread", lambda: request.param)
    monkeypatch.delitem(sys.modules, "grpc", raising=False)


beside_a_thread = pytest.mark.parametrize("other_thread", ["uploads"], indirect=True)


def in_child(act, growth_bytes=1 << 30, cpu_seconds=20):
    def work(given):
        act()
        yield b"done"

    with closing(Child(work, growth_bytes, cpu_seconds)) as child:
        return next(child)


def test_it_gets_and_sends_chunks_and_is_reaped():
    with closing(Child(lambda given: reversed(list(given)), 1 << 30, 20)) as child:
        child.send([b"a", b"", bytes(1 << 20)], is_last=True)
        assert list(child) == [bytes(1 << 20), b"", b"a"]
    with pytest.raises(ChildProcessError):
        os.waitpid(child._pid, os.WNOHANG)


@pytest.mark.parametrize("way", ["write", "unlink", "unlink in C", "read"])
def test_it_ends_at_a_file_even_if_the_code_catches_errors(tmp_path, way):
    (path := tmp_path / "file").write_text("kept")
    unlink = ctypes.CDLL(None).unlink
    with path.open() as file:
        acts = {"write": lambda: path.write_text(""), "unlink": path.unlink, "read": file.read}
        acts["unlink in C"] = lambda: unlink(bytes(path))

        def act():
            with suppress(Exception):
                acts[way]()

        with pytest.raises(ChildFailed, match="write a file or to use a socket"):
            in_child(act)
        assert file.read() == path.read_text() == "kept"


def test_it_sends_nothing_on_a_connection_of_its_parent():
    one, other = socket.socketpair()
    with one, other:
        with pytest.raises(ChildFailed, match="write a file or to use a socket"):
            in_child(lambda: one.send(b"child"))
        one.send(b"parent")
        assert other.recv(100) == b"parent"


def test_its_sqlite_does_not_delete_the_journal_of_its_parent(tmp_path):
    path = tmp_path / "db"
    with closing(sqlite3.connect(path)) as writer, closing(sqlite3.connect(path)) as reader:
        writer.execute("CREATE TABLE t (a)")
        writer.execute("INSERT INTO t VALUES (1)")
        with pytest.raises(ChildFailed):
            in_child(lambda: reader.execute("SELECT * FROM t"))
        assert (tmp_path / "db-journal").exists()


def test_its_memory_is_limited():
    assert in_child(lambda: bytearray(1 << 20), growth_bytes=64 << 20) == b"done"
    with pytest.raises(TemporaryFailure, match="raised MemoryError"):
        in_child(lambda: bytes(1 << 30), growth_bytes=64 << 20)


def test_a_child_that_waits_or_loops_is_given_up(monkeypatch):
    def loop():
        while True:
            pass

    with pytest.raises(ChildFailed, match="has computed for 1 s"):
        in_child(loop, cpu_seconds=1)
    monkeypatch.setattr(forked, "IDLE_SECONDS", 0.1)
    with pytest.raises(TemporaryFailure, match="has waited"):
        in_child(threading.Event().wait)


def test_the_parent_may_ignore_its_children():
    former = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        assert in_child(int) == b"done"
    finally:
        signal.signal(signal.SIGCHLD, former)


def test_it_may_import_a_module_and_leaves_no_compiled_file(tmp_path, monkeypatch):
    (tmp_path / "first_used_in_a_child.py").write_text("import os; os.environ['LOADED'] = '1'")
    monkeypatch.syspath_prepend(tmp_path)
    assert in_child(lambda: __import__("first_used_in_a_child")) == b"done"
    assert os.listdir(tmp_path) == ["first_used_in_a_child.py"]


def test_it_reads_shared_memory_but_cannot_change_it():
    with mmap.mmap(-1, 4096) as shared:
        assert in_child(lambda: shared[0]) == b"done"
        with pytest.raises(ChildFailed, match="shared memory"):
            in_child(lambda: shared.write(b"x"))
        assert shared[0] == 0


def test_a_child_that_gets_no_cpu_is_not_idle_and_a_killed_one_may_be_replaced(monkeypatch):
    monkeypatch.setattr(forked, "IDLE_SECONDS", 0.1)
    for ending in signal.SIGCONT, signal.SIGKILL:
        with closing(Child(lambda given: [b"".join(given)], 1 << 30, 20)) as child:
            os.kill(child._pid, signal.SIGSTOP)
            child.send([b"done"], is_last=True)
            (timer := threading.Timer(0.5, os.kill, (child._pid, ending))).start()
            if ending == signal.SIGCONT:
                assert next(child) == b"done"
            else:
                with pytest.raises(TemporaryFailure, match="was killed"):
                    next(child)
            timer.join()


@beside_a_thread
def test_the_local_objects_of_a_thread_are_not_finalized_for_the_parent(tmp_path):
    local, is_made, may_end = threading.local(), threading.Event(), threading.Event()
    one, other = socket.socketpair()

    class Connection:
        def __del__(self):
            shared[0] += 1
            os.write(one.fileno(), b"bye")

    def serve():
        local.spool = tempfile.NamedTemporaryFile(dir=tmp_path, prefix="spool")  # noqa: SIM115
        local.audit = (tmp_path / "audit").open("w")
        local.audit.write("once")
        local.connection = Connection() if has_connection else None
        is_made.set()
        may_end.wait()
        local.audit.close()
        local.spool.close()

    with one, other, mmap.mmap(-1, 4096) as shared:
        for has_connection in False, True:
            is_made.clear(), may_end.clear()
            (thread := threading.Thread(target=serve)).start()
            is_made.wait()
            try:
                with pytest.raises(ChildFailed) if has_connection else nullcontext():
                    in_child(int)
                assert len(list(tmp_path.glob("spool*"))) == 1
            finally:
                may_end.set()
                thread.join()
            assert (tmp_path / "audit").read_text() == "once"
        assert (other.recv(100), shared[0]) == (b"bye", 1)


@beside_a_thread
def test_a_thread_that_has_asked_for_the_gil_does_not_hang_the_child(monkeypatch):
    """The fork of a large heap lasts longer than the switch interval."""

    def compute():
        while not may_end.is_set():
            sum(range(100))

    class SlowFork(ctypes.PyDLL):
        @property
        def _Fork(self):
            steps = [partial(self.usleep, 50_000), self["_Fork"]]
            return partial(sum, map(call, steps))

    monkeypatch.setattr(ctypes, "PyDLL", SlowFork)
    may_end = threading.Event()
    (thread := threading.Thread(target=compute)).start()
    try:
        assert [in_child(partial(time.sleep, 0.01)) for _ in range(3)] == [b"done"] * 3
    finally:
        may_end.set()
        thread.join()


@beside_a_thread
def test_a_python_that_was_not_tested_does_not_fork_beside_threads(monkeypatch):
    monkeypatch.setattr(bare_fork, "NEWEST_PYTHON", (3, 10))
    with pytest.raises(ChildFailed, match=r"threads needs CPython 3\.10 or earlier"):
        in_child(int)


@beside_a_thread
def test_it_multiplies_matrices_without_the_threads_of_its_parent():
    matrix = pytest.importorskip("numpy").ones((300, 300))
    assert (matrix @ matrix)[0, 0] == 300
    assert in_child(lambda: matrix @ matrix, cpu_seconds=2) == b"done"


def test_a_process_with_gevent_does_not_fork(monkeypatch):
    patched = SimpleNamespace(is_anything_patched=lambda: True)
    monkeypatch.setitem(sys.modules, "gevent.monkey", patched)
    assert "gevent" in fork_obstacle()


def test_a_thread_that_reaches_outside_only_stops_itself(monkeypatch):
    def beside_an_exporter():
        threading.Thread(target=socket.socket, daemon=True).start()
        with ThreadPoolExecutor() as pool:
            pool.submit(time.sleep, 0.1).result()

    assert in_child(beside_an_exporter) == b"done"
    monkeypatch.setattr(forked, "IDLE_SECONDS", 0.1)
    with pytest.raises(TemporaryFailure, match="has waited"):
        in_child(lambda: ThreadPoolExecutor().submit(socket.socket).result())


HOST = """
import mmap, os, sys, threading, time
from raft.runtime import forked, seccomp
forked.other_thread = lambda: sys.argv[1]

def killing(number):
    load, kill = (0x20, 0, 0, 0), (0x06, 0, 0, 0x80000000)
    assert not any(step() for step in seccomp._installation([load, (0x15, 0, 1, number), kill]))

def result():
    child = forked.Child(lambda _: [b"done"], 1 << 30, 20)
    try:
        return next(child).decode()
    except forked.ChildFailed as error:
        return str(error)
    finally:
        child.close()
"""


def in_host(request, code):
    words = [sys.executable, "-c", HOST + code, request.node.callspec.params["other_thread"]]
    return subprocess.run(words, capture_output=True, text=True, timeout=60, check=False).stdout


@pytest.mark.parametrize(
    ("numbers", "text"),
    [((141, 140), "done"), ((38, 103), "SystemCallFilter")],
    ids=["nice", "timer"],
)
def test_a_hardened_unit_lets_it_run_or_is_named(request, numbers, text):
    number = numbers[os.uname().machine == "aarch64"]
    assert text in in_host(request, f"killing({number}); print(result())")


def test_a_child_that_hangs_before_its_isolation_ends_with_its_parent(request):
    code = """
forked.isolate = lambda *_: time.sleep(30)
print(forked.Child(list, 1 << 30, 20)._pid, flush=True)
time.sleep(0.3)
os._exit(0)
"""
    began, pid = time.monotonic(), int(in_host(request, code))
    while time.monotonic() - began < 20:
        with suppress(OSError), open(f"/proc/{pid}/stat") as file:
            if ") Z " not in file.read():
                continue
        return
    pytest.fail("the child is still running")


@beside_a_thread
def test_an_audit_hook_of_the_host_does_not_hang_the_child(request):
    """From CPython 3.14 on, such a hook runs between the steps of a bare fork."""
    code = """
from concurrent.futures import ThreadPoolExecutor

def compute():
    while True:
        sum(range(100))

def fork():
    # The kernel copies the lowest addresses first. So this thread's state comes after the heap,
    # and the other thread has the time to ask for the GIL.
    heap = mmap.mmap(-1, 256 << 20, mmap.MAP_PRIVATE)
    heap.madvise(mmap.MADV_NOHUGEPAGE)
    heap[::4096] = bytes(len(heap) // 4096)
    print({result() for _ in range(5)})

sys.addaudithook(lambda event, arguments: None)
sys.setswitchinterval(0.0002)
threading.Thread(target=compute, daemon=True).start()
# The state of a thread is in the memory arena of the thread that starts it.
with ThreadPoolExecutor() as outer, ThreadPoolExecutor() as inner:
    outer.submit(inner.submit, fork).result().result()
"""
    assert in_host(request, code) == "{'done'}\n"
