"""A UNIX socket belongs to whoever listens on it, not to whoever has its process number."""

from __future__ import annotations

import gc
import os
import socket
import subprocess
import sys
import warnings
from pathlib import Path
from typing import Any

import pytest
from pytest_twisted import ensureDeferred
from twisted.internet import error, reactor
from twisted.internet.protocol import Factory, Protocol

from raft.transport.endpoints import server_endpoint

ACCEPTS = Factory.forProtocol(Protocol)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "socket"


def listening(path: Path) -> Any:
    return server_endpoint(reactor, f"unix:{path}").listen(ACCEPTS)


async def is_refused(path: Path) -> bool:
    """Tell whether nobody else can listen there."""
    with warnings.catch_warnings():
        # Twisted leaves the socket that it could not bind to the garbage collector.
        warnings.simplefilter("ignore", ResourceWarning)
        try:
            await listening(path)
        except error.CannotListenError:
            return True
        finally:
            gc.collect()
    return False


@pytest.mark.parametrize("has_link", [True, False])
@ensureDeferred
async def test_a_dead_socket_is_replaced_though_its_process_number_lives(
    path: Path, has_link: bool
) -> None:
    """A container numbers its processes anew: the node that was killed had this one's number."""
    dead = socket.socket(socket.AF_UNIX)
    dead.bind(str(path))
    dead.listen()
    dead.close()
    if has_link:
        os.symlink(str(os.getpid()), f"{path}.lock")
    port = await listening(path)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
    await port.stopListening()
    assert not os.path.lexists(f"{path}.lock")


@ensureDeferred
async def test_a_socket_on_which_somebody_listens_stays_theirs(path: Path) -> None:
    program = (
        "import socket, sys; s = socket.socket(socket.AF_UNIX);"
        f"s.bind({str(path)!r}); s.listen(); print('listens', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as other:
        assert other.stdout is not None
        assert other.stdout.readline() == b"listens\n"
        assert await is_refused(path)
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))
        assert other.stdin is not None
        other.stdin.close()


@ensureDeferred
async def test_a_file_that_is_no_socket_is_left_alone(path: Path) -> None:
    path.write_text("precious")
    assert await is_refused(path)
    assert path.read_text() == "precious"


@ensureDeferred
async def test_a_file_with_the_name_of_the_lock_is_left_alone(path: Path) -> None:
    (lock := path.with_suffix(".lock")).write_text("precious")
    assert await is_refused(path)
    assert lock.read_text() == "precious"
