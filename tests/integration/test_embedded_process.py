"""`raft.NodeProcess` in the chat's own .tac file, as a process under a service manager."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from raft.cli.main import run
from raft.testing.ports import free_base_port
from raft.testing.processes import PORTS_ABOVE

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(90)]

CHAT = Path(__file__).parents[2] / "examples/chat"
TWISTD = Path(sys.executable).with_name("twistd")
LOUD = """
import logging
import chat

def apply(self, command, context, apply=chat.Room.apply):
    logging.getLogger("chat.room").info("said %s {x}", command[2])
    logging.getLogger("httpx").info("hidden")
    logging.getLogger("shop.stock").warning("low")
    logging.getLogger("chat").debug("hidden")
    if command[2] == b"fail":
        raise MemoryError
    return apply(self, command, context)

chat.Room.apply = apply
"""


PAUSING = """
from twisted.protocols.basic import LineOnlyReceiver

def dataReceived(self, data, receive=LineOnlyReceiver.dataReceived):
    if data != b"pause":
        return receive(self, data)
    self.transport.pauseProducing()
    self.transport.write(b"paused")

LineOnlyReceiver.dataReceived = dataReceived
"""


def until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


class Host:
    def __init__(self, stack, id, *options, tac=CHAT / "chat.tac", **variables):
        self.sockets = sockets = stack.enter_context(TemporaryDirectory(prefix="raft"))
        self.stack, self.log, self.output = stack, Path(f"{id}.log"), Path(f"{id}.out")
        self.manager = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self.manager.bind(f"{sockets}/notify")
        self.manager.settimeout(30)
        variables |= {"RAFT_CONFIG": f"{id}.toml", "CHAT": f"unix:{sockets}/chat"}
        variables |= {"NOTIFY_SOCKET": f"{sockets}/notify", "PYTHONPATH": str(CHAT)}
        self.process = subprocess.Popen(
            [sys.executable, "-B", TWISTD, "--pidfile=", "-l", self.log, *options, "-ny", tac],
            env=os.environ | variables,
            stdout=stack.enter_context(self.output.open("w")),
            stderr=subprocess.STDOUT,
        )
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)

    def notifies(self, text):
        while text not in self.manager.recv(4096).decode():
            pass

    def logs(self, text):
        until(lambda: text in self.log.read_text())

    def connect(self):
        user = self.stack.enter_context(socket.socket(socket.AF_UNIX))
        user.settimeout(30)
        user.connect(f"{self.sockets}/chat")
        assert user.recv(100) == b"* The latest lines:\n"
        return user


@pytest.fixture
def stack(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield stack


def init(count, *options):
    base = str(free_base_port(count, PORTS_ABOVE))
    assert run(["init", ".", "--nodes", str(count), "--base-port", base, *options]) == 0


def test_a_host_notifies_reloads_logs_and_ends_with_its_node(stack, capsys):
    init(1, "--tls")
    Path("loud.tac").write_text(LOUD + (CHAT / "chat.tac").read_text())
    host = Host(stack, "node1", tac="loud.tac")
    host.notifies("READY=1")
    user = host.connect()

    def expires_at():
        capsys.readouterr()
        run(["status", "--json", "-c", "node1.toml"])
        return json.loads(capsys.readouterr().out)["nodes"][0]["tls"]["expires_at"]

    before = expires_at()
    assert run(["certs", "renew", ".", "--all", "--days", "700"]) == 0
    host.process.send_signal(signal.SIGHUP)
    host.logs("SIGHUP")
    assert expires_at() > before
    user.sendall(b"ada\nhello\n")
    assert user.recv(100) == b"1 <ada> hello\n"
    host.logs("[chat.room#info] said b'hello' {x}\n")
    host.logs("[shop.stock#warn] low\n")
    user.sendall(b"fail\n")
    assert host.process.wait(30) == 1
    host.notifies("STOPPING=1")
    assert "memory" in host.output.read_text().splitlines()[-1]
    assert "The node has exited" in (log := host.log.read_text())
    assert "hidden" not in log
    assert "stderr#" not in log


def test_a_host_serves_only_between_its_readiness_and_its_removal(stack):
    init(2)
    first = Host(stack, "node1")
    first.notifies("STATUS=Not ready")
    assert not os.path.exists(f"{first.sockets}/chat")
    Path("pausing.tac").write_text((CHAT / "chat.tac").read_text() + PAUSING)
    second = Host(stack, "node2", tac="pausing.tac")
    first.notifies("READY=1")
    second.notifies("READY=1")
    user, paused = second.connect(), second.connect()
    paused.sendall(b"pause")
    assert paused.recv(100) == b"paused"
    remove = ["member", "remove", "node2", "--yes", "-c", "node1.toml"]
    subprocess.run([TWISTD.with_name("raft"), *remove], check=True, timeout=60)
    assert (user.recv(100), paused.recv(100)) == (b"", b"")
    assert not os.path.exists(f"{second.sockets}/chat")
    assert second.process.poll() is None
    first.connect()
    for host in (first, second):
        host.process.terminate()
        assert host.process.wait(30) == -signal.SIGTERM
        assert "Traceback" not in host.log.read_text()


def test_a_held_host_opens_no_port(stack):
    init(1)
    host = Host(stack, "node1", RAFT_HOLD="1")
    host.notifies("--hold")
    assert not os.path.exists(f"{host.sockets}/chat")


@pytest.mark.deep
@pytest.mark.parametrize(
    ("id", "hold", "said"), [("node1", "yes", "RAFT_HOLD is 'yes'"), ("absent", "", "absent.toml")]
)
def test_an_invalid_setting_ends_a_host_with_one_line(stack, id, hold, said):
    init(1)
    host = Host(stack, id, RAFT_HOLD=hold)
    assert host.process.wait(30) == 1
    (line,) = host.output.read_text().splitlines()
    assert said in line


RELOADING = """
import asyncio, signal
from raft.aio import AsyncNode
from raft.cli.main import run

async def main():
    node, handler = AsyncNode("node1.toml"), signal.getsignal(signal.SIGHUP)
    node.reload()
    async with node:
        assert signal.getsignal(signal.SIGHUP) == handler
        before = node.status()["tls"]["expires_at"]
        assert run(["certs", "renew", ".", "--all", "--days", "700"]) == 0
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, node.reload)
        signal.raise_signal(signal.SIGHUP)
        # The node's own check of its files comes after ten seconds.
        async with asyncio.timeout(5):
            while node.status()["tls"]["expires_at"] == before:
                await asyncio.sleep(0.01)
    node.reload()

asyncio.run(main())
"""


def test_an_async_node_reloads_from_its_signal_handler(stack):
    init(1, "--tls")
    assert subprocess.run([sys.executable, "-c", RELOADING], timeout=60).returncode == 0


def test_the_chat_needs_twelve_lines_and_no_function():
    lines = [each for each in (CHAT / "chat.tac").read_text().splitlines()[1:] if each]
    assert len(lines) <= 12
    assert not any(word in line for line in lines for word in ("def ", "lambda"))
