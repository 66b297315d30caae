"""A signal handler of the application interrupts a call of the blocking client."""

from __future__ import annotations

import select
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from raft import errors
from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120)]

Interrupt = Callable[[Any, str, Callable[..., object]], None]


@pytest.fixture
def interrupt(monkeypatch: pytest.MonkeyPatch) -> Iterator[Interrupt]:
    """Let a signal with a handler arrive in the main thread's next call of a function."""

    def arrange(owner: Any, name: str, handler: Callable[..., object]) -> None:
        def interrupted(*_: object, **__: object) -> Any:
            # Background threads of earlier tests call `time.sleep` too.
            if threading.current_thread() is threading.main_thread():
                monkeypatch.undo()
                signal.raise_signal(signal.SIGUSR2)
            return original(*_, **__)

        original = getattr(owner, name)
        signal.signal(signal.SIGUSR2, handler)
        monkeypatch.setattr(owner, name, interrupted)

    before = signal.getsignal(signal.SIGUSR2)
    yield arrange
    signal.signal(signal.SIGUSR2, before)


@pytest.fixture
def client(shared: ProcessCluster) -> Iterator[BlockingClient]:
    with BlockingClient(shared.addresses, timeout_seconds=30) as made:
        made.write(["delete", "interrupted"])
        yield made


def raise_(error: BaseException, *_: object) -> None:
    raise error


@pytest.mark.parametrize(
    "error",
    [TimeoutError(), ValueError(), errors.NotAppended("x"), errors.CommandError("x")],
    ids=lambda error: type(error).__name__,
)
@pytest.mark.parametrize("call", ["read", "write", "write_many"])
def test_its_exception_reaches_the_caller(
    client: BlockingClient, interrupt: Interrupt, call: str, error: Exception
) -> None:
    interrupt(select, "poll", partial(raise_, error))
    words = {"read": ["count"], "write": ["delete", "x"], "write_many": [["delete", "x"]]}[call]
    with pytest.raises(type(error)) as caught:
        list(getattr(client, call)(words))
    assert caught.value is error
    assert client.write(["append", "interrupted", 1]) == 1


@pytest.mark.parametrize(("owner", "name"), [(socket.socket, "connect"), (time, "sleep")])
@pytest.mark.parametrize("error", [TimeoutError(), errors.NotAppended("x")], ids=["os", "raft"])
def test_its_exception_ends_the_search_for_a_node(
    interrupt: Interrupt, owner: Any, name: str, error: Exception
) -> None:
    def handler(number: int, frame: object) -> None:
        del number, frame
        raise error

    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        client = BlockingClient(f"127.0.0.1:{unused.getsockname()[1]}")
        interrupt(owner, name, handler)
        with pytest.raises(type(error)) as caught:
            client.write(1)
    assert caught.value is error


def test_it_may_read_and_is_refused_a_write_within_a_write(
    client: BlockingClient, interrupt: Interrupt
) -> None:
    def handler(*_: object) -> None:
        with pytest.raises(errors.WrongThread, match="a client of its own"):
            client.write(["append", "interrupted", "handler"])
        seen.append(client.read(["get", "nothing"]))

    seen: list[object] = []
    interrupt(select, "poll", handler)
    client.write(["append", "interrupted", "loop"])
    assert (seen, client.read(["get", "interrupted"])) == ([None], ["loop"])


def test_it_may_write_within_a_read(client: BlockingClient, interrupt: Interrupt) -> None:
    interrupt(select, "poll", lambda *_: client.write(["append", "interrupted", "handler"]))
    client.read(["count"])
    assert client.read(["get", "interrupted"]) == ["handler"]
