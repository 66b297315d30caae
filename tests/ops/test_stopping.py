"""A stopping node answers the writes that it has applied, and its log stays readable."""

from __future__ import annotations

import http.client
import json
import subprocess
import sys
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.threads import deferToThread
from twisted.logger import capturedLogs

from raft.codec import PLAIN
from raft.errors import RaftError
from raft.transport.client.dialling import dial
from raft.transport.ports import address_of
from tests.node.running import LOOPBACK, Nodes, until

pytestmark = pytest.mark.integration
WRITERS = 8


@pytest.fixture
def nodes(tmp_path):
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


def over_http(node, name, answered):
    port = node.ops.port.getHost().port

    def write():
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
        with closing(connection), suppress(OSError, http.client.HTTPException):
            for key in (f"{name}/{number}" for number in count()):
                headers = {"Content-Type": "application/json"}
                connection.request("POST", "/v1/write", json.dumps(["set", key, 1]), headers)
                response = connection.getresponse()
                if not response.read() or response.status != 200:
                    return
                answered.add(key)

    return deferToThread(write)


def over_amp(node, name, answered):
    async def write():
        connection = await dial(node.reactor, address_of(node.client_port))
        with closing(connection), suppress(RaftError):
            for key in (f"{name}/{number}" for number in count()):
                (result,) = await connection.write_batch([PLAIN.encode(["set", key, 1])], 30_000)
                if isinstance(result, RaftError):
                    return
                answered.add(key)

    return Deferred.fromCoroutine(write())


@pytest.mark.parametrize("write", [over_http, over_amp])
@pytest.mark.parametrize("role", ["only voter", "leader", "follower"])
@pytest_twisted.ensureDeferred
async def test_each_applied_write_is_answered(nodes, write, role):
    ids = "a" if role == "only voter" else "abc"
    await nodes.found(ids, http_endpoint=LOOPBACK, http_api=True, forward=True)
    leader, answered = await nodes.leader(), set()
    node = nodes.others(leader)[0] if role == "follower" else leader
    writers = DeferredList([write(node, name, answered) for name in range(WRITERS)])
    await until(lambda: len(answered) > 100)
    await node.stopService()
    await writers
    if role == "only voter":
        applied = node.replica.machine.query(["count"])
    else:
        applied = await (await nodes.leader()).read(["count"], retry=True)
    assert applied == len(answered)


@pytest_twisted.ensureDeferred
async def test_an_open_status_page_does_not_delay_the_stop(nodes, monkeypatch):
    monkeypatch.setattr("raft.node.service.STOP_SECONDS", 3600)
    (node,) = await nodes.found("a", http_endpoint=LOOPBACK)
    with closing(http.client.HTTPConnection("127.0.0.1", node.ops.port.getHost().port)) as page:
        page.request("GET", "/events")
        with await deferToThread(page.getresponse):
            await node.stopService().addTimeout(30, node.reactor)


@pytest_twisted.ensureDeferred
async def test_an_idle_connection_is_closed_without_a_line_in_the_log(nodes, monkeypatch):
    monkeypatch.setattr("raft.ops.http.IDLE_SECONDS", 0.05)
    (node,) = await nodes.found("a", http_endpoint=LOOPBACK)

    def scrape(port):
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
            connection.request("GET", "/metrics")
            connection.getresponse().read()
            return connection.sock.recv(1)

    with capturedLogs() as events:
        assert await deferToThread(scrape, node.ops.port.getHost().port) == b""
    assert not [each for each in events if each["log_namespace"].startswith("twisted")]


@pytest.mark.parametrize("log", ["-", "log"])
def test_the_last_line_of_a_failed_start_gives_the_reason(tmp_path, log):
    (tmp_path / "data").write_text("")
    (tmp_path / "node.toml").write_text(
        '[node]\nid = "a"\ncluster = "c"\ndata_directory = "data"\n'
        f'[listen]\npeers = "unix:{tmp_path}/p"\nclients = "unix:{tmp_path}/c"\n'
    )
    twistd = Path(sys.executable).with_name("twistd")
    words = [twistd, "-n", "--pidfile=", "-l", log, "raft", "-c", "node.toml"]
    done = subprocess.run(
        words, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60
    )
    for text in (done.stdout, *(each.read_text() for each in tmp_path.glob("log"))):
        assert "Server Shut Down" in text or (log, text) == ("log", done.stdout)
        assert "is not a directory" in text.splitlines()[-1]
    assert done.returncode == 1
