"""The package works without each of the private names of Twisted that it uses."""

from __future__ import annotations

import select
import subprocess
import sys
import threading

import pytest
from twisted.python import threadable

from raft.clock import elapsed_seconds
from raft.transport.twisted_internals import new_reactor

FUNCTIONS = ("epoll", "kqueue", "poll", "select")


@pytest.mark.parametrize("best", [each for each in FUNCTIONS if hasattr(select, each)])
def test_a_new_reactor_is_the_best_available_and_leaves_the_io_thread_alone(
    best: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for function in FUNCTIONS[: FUNCTIONS.index(best)]:
        monkeypatch.delattr(select, function, raising=False)
    reactor, io_thread, seen = new_reactor(), threadable.ioThread, []
    thread = threading.Thread(target=reactor.run, args=(False,), daemon=True)
    thread.start()
    reactor.callFromThread(lambda: seen.append(threadable.ioThread))
    reactor.callFromThread(reactor.stop)
    thread.join(10)
    reactor.waker.connectionLost(None)
    assert seen == [io_thread]
    assert type(reactor).__name__.lower() == f"{best}reactor"
    assert reactor.seconds is elapsed_seconds


@pytest.mark.integration
def test_the_module_imports_without_poll_and_fcntl_and_installs_no_reactor() -> None:
    program = (
        "import select, sys; del select.poll; sys.modules['fcntl'] = None\n"
        "import raft.transport.twisted_internals\n"
        "assert 'twisted.internet.reactor' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
