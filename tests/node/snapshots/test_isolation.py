"""A forked child changes nothing outside itself, and never keeps its parent waiting for long."""

import ctypes
import mmap
import os
import signal
import socket
import sqlite3
import sys
import threading
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest

from raft.runtime import forked
from raft.runtime.forked import Child, ChildFailed
from raft.runtime.isolation import fork_obstacle

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("forks")]


def in_child(act, growth_bytes=1 << 30, timeout_seconds=20):
    def work(given):
        act()
        yield b"done"

    with closing(Child(work, growth_bytes, timeout_seconds)) as child:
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

        with pytest.raises(ChildFailed, match="used a file or a socket"):
            in_child(act)
        assert file.read() == path.read_text() == "kept"


def test_it_sends_nothing_on_a_connection_of_its_parent():
    one, other = socket.socketpair()
    with one, other:
        with pytest.raises(ChildFailed, match="used a file or a socket"):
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
    with pytest.raises(ChildFailed, match="raised MemoryError"):
        in_child(lambda: bytes(1 << 30), growth_bytes=64 << 20)


def test_a_child_that_waits_or_loops_is_given_up(monkeypatch):
    def loop():
        while True:
            pass

    with pytest.raises(ChildFailed, match="has run for"):
        in_child(loop, timeout_seconds=0.1)
    monkeypatch.setattr(forked, "IDLE_SECONDS", 0.1)
    with pytest.raises(ChildFailed, match="has waited"):
        in_child(threading.Event().wait)


def test_the_parent_may_ignore_its_children():
    former = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        assert in_child(int) == b"done"
    finally:
        signal.signal(signal.SIGCHLD, former)


def test_some_processes_do_not_fork(monkeypatch):
    # Earlier tests may have left threads.
    monkeypatch.setattr("raft.runtime.isolation.other_thread", str)
    monkeypatch.delitem(sys.modules, "grpc", raising=False)
    with mmap.mmap(-1, 4096):
        assert "shared memory" in fork_obstacle()
    monkeypatch.setitem(sys.modules, "grpc", SimpleNamespace())
    assert "gRPC" in fork_obstacle()
    patched = SimpleNamespace(is_anything_patched=lambda: True)
    monkeypatch.setitem(sys.modules, "gevent.monkey", patched)
    assert "gevent" in fork_obstacle()
