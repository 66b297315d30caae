"""Ctrl-C and SIGTERM end a command that waits: one line, and nothing is left behind."""

from __future__ import annotations

import signal
import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.node.deployment import SELL, backup_of
from tests.objects.tills import Till

pytestmark = pytest.mark.integration


@pytest.fixture
def silent() -> Iterator[socket.socket]:
    """Return a socket that takes connections and answers nothing."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("words", [("kv", "set", "k", "v"), ("member", "list"), ("status",)])
def test_a_command_that_waits_ends_in_one_line(
    silent: socket.socket, number: signal.Signals, words: tuple[str, ...]
) -> None:
    """Also where the signal comes twice, as a terminal and a shell may send it."""
    address = f"127.0.0.1:{silent.getsockname()[1]}"
    program = "import sys; from raft.cli.main import main; main(sys.argv[1:])"
    command = [sys.executable, "-c", program, *words, "-t", "30", "-e", address]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as running:
        # It has asked, and waits for the answer.
        connection, _ = silent.accept()
        assert connection.recv(1)
        for _ in range(2):
            running.send_signal(number)
        printed, told = running.communicate(timeout=20)
        connection.close()
    assert (running.returncode, printed, told) == (130, b"", b"raft: interrupted\n")


def test_an_interrupted_restore_says_that_it_may_complete(silent, tmp_path):
    address = f"127.0.0.1:{silent.getsockname()[1]}"
    program = "import sys; from raft.cli.main import main; main(sys.argv[1:])"
    command = [sys.executable, "-c", program, "restore", backup_of(Till, SELL, tmp_path)]
    # With this timeout, the first request is the restore's own, and not one for the status.
    command += ["-t", "600", "-e", address]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as running:
        connection, _ = silent.accept()
        assert connection.recv(1)
        running.terminate()
        _, message = running.communicate(timeout=20)
        connection.close()
    assert running.returncode == 130
    assert b"the cluster still completes the restore" in message


IN_THE_REACTOR = """
import signal, threading, click
from twisted.internet.task import deferLater
from twisted.logger import Logger, globalLogPublisher
from raft.cli.reactor import perform

def observer(event, lock=threading.Lock()):
    with lock:
        if event["log_format"] == "working":
            for number in signal.SIGTERM, signal.SIGINT, signal.SIGTERM:
                signal.raise_signal(number)

async def work(reactor):
    await deferLater(reactor, 0, Logger().info, "working")
    await deferLater(reactor, 60)

globalLogPublisher.addObserver(observer)
try:
    perform(work)
except click.Abort:
    print("interrupted")
"""

IN_A_FINALIZER = """
import signal, sys
from raft.cli.cluster_options import Interrupted, interruptible

class Garbage:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)

sys.unraisablehook = lambda _: None
try:
    with interruptible():
        Garbage()
        try:
            signal.raise_signal(signal.SIGTERM)
        finally:
            signal.raise_signal(signal.SIGINT)
except Interrupted as error:
    print("interrupted" if error.number == signal.SIGTERM else "the cleanup was cut short")
"""


@pytest.mark.parametrize("program", [IN_THE_REACTOR, IN_A_FINALIZER], ids=["log", "finalizer"])
def test_signals_at_a_bad_moment_end_a_command_once(program: str) -> None:
    ran = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=20, check=False
    )
    assert (ran.stdout, ran.stderr) == (b"interrupted\n", b"")
