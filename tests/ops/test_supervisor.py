"""The service manager learns that a node is ready, even if it misses the first message."""

from __future__ import annotations

import contextlib
import socket
import tempfile

import pytest
from twisted.internet.task import Clock

from raft.ops.supervisor import POLL_SECONDS, VARIABLE, Supervisor

pytestmark = pytest.mark.integration


def fill(path: str) -> None:
    with contextlib.suppress(OSError):
        for _ in range(100_000):
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other:
                other.sendto(b"STATUS=another service", socket.MSG_DONTWAIT, path)


def drain(manager: socket.socket) -> list[bytes]:
    heard = []
    with contextlib.suppress(BlockingIOError):
        while True:
            heard.append(manager.recv(999, socket.MSG_DONTWAIT))
    return heard


@pytest.mark.parametrize("fault", ["full", "absent"])
def test_readiness_is_sent_until_it_is_accepted(fault, monkeypatch, logged_texts) -> None:
    clock = Clock()
    with (
        tempfile.TemporaryDirectory(dir="/tmp") as short,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        monkeypatch.setenv(VARIABLE, path := f"{short}/notify")
        if fault == "full":
            manager.bind(path)
            fill(path)
        Supervisor(clock, lambda: "").watch()
        clock.pump([POLL_SECONDS] * 5)
        if fault == "absent":
            manager.bind(path)
        assert not any(b"READY" in each for each in drain(manager))
        clock.pump([POLL_SECONDS] * 5)
        assert drain(manager) == [b"READY=1\nSTATUS="]
    assert not clock.getDelayedCalls()
    assert sum("service manager" in text for text in logged_texts) == 1
