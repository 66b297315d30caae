"""Operators and programs that reach the cluster at one address, or over a slow path."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, repeat
from pathlib import Path

import pytest

from raft.blocking import BlockingClient
from raft.cli import main
from raft.errors import NotAppended, Timeout, Unauthorized
from raft.objects.cli import data

pytestmark = [pytest.mark.integration, pytest.mark.deadline(240)]

FIREWALL = """
import socket

def redirected(name):
    connect = getattr(socket.socket, name)
    def call(self, address):
        return connect(self, ("127.0.0.1", {silent}) if address[1] in {ports} else address)
    setattr(socket.socket, name, call)

redirected("connect")
redirected("connect_ex")
"""


def port_of(address):
    return int(address.rpartition(":")[2])


@pytest.fixture
def silent_port():
    with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener:
        yield listener.getsockname()[1]


@pytest.fixture
def firewalled(tmp_path, silent_port):
    """Return a function that makes a `raft` command whose dials to some addresses get no answer."""

    def make(addresses, *options):
        ports = {port_of(each) for each in addresses}
        (tmp_path / "sitecustomize.py").write_text(FIREWALL.format(silent=silent_port, ports=ports))
        paths = os.pathsep.join([str(tmp_path), os.environ["PYTHONPATH"]])

        def raft(*words, code=0, after=()):
            command = [sys.executable, "-c", "from raft.cli.main import main; main()"]
            ended = subprocess.run(
                [*command, *map(str, (*words, *options, *after))],
                env=os.environ | {"PYTHONPATH": paths},
                capture_output=True,
                text=True,
                timeout=120,
            )
            assert ended.returncode == code, ended.stdout + ended.stderr
            return (
                ended.stderr if code else json.JSONDecoder().raw_decode(ended.stdout or "null")[0]
            )

        return raft

    return make


@pytest.mark.deep
def test_every_command_works_through_one_follower(make_cluster, firewalled, tmp_path):
    cluster = make_cluster(tls=True, settings={"forward": True, "election_timeout": 1.0})
    cluster.start_processes()
    admin = cluster.credentials("admin")
    with BlockingClient(cluster.addresses, tls=admin) as client:
        client.write(["set", "ready", 1], 60)
        leader, _ = client.leader()
    entry, other = (id for id in cluster.nodes if id != leader)
    closed = [cluster.node(id).address for id in (leader, other)]
    at = "-e", cluster.node(entry).address, "--json", "--certificate", admin.certificate
    raft, consent = firewalled(closed, *at), ("--yes", "--cluster", "demo")
    as_writer = "--certificate", cluster.credentials("writer").certificate

    assert raft("kv", "get", "k", code=1) is not None
    raft("kv", "set", "k", 1)
    raft("write", '["set", "j", 2]')
    assert raft("read", '["get", "j"]') == 2
    assert raft("status")["problems"] == []
    assert [each["error"] for each in raft("version")["nodes"]] == [""] * 3
    assert raft("member", "list")["leader"] == leader
    assert all(each["snapshot_index"] for each in raft("snapshot")["nodes"])
    raft("bench", "W1", "--runs", 1, "--seconds", 0.2)
    raft("backup", tmp_path / "saved")
    raft("kv", "set", "k", 3)
    raft("restore", tmp_path / "saved", "--replace", *consent)
    assert raft("kv", "get", "k") == 1
    raft("upgrade", "finalize", *consent)
    assert "needs the role admin; writer/" in raft("transfer", other, code=1, after=as_writer)
    assert raft("transfer", other)["leader"] == other
    with BlockingClient(cluster.addresses, tls=admin) as client:
        index = client.write_indexed(["set", "k", 4]).index
    assert "has applied" in raft("skip", index, *consent, code=1)
    raft("member", "remove", leader, *consent)
    assert len(raft("member", "list")["members"]) == 2


def test_raft_data_tells_a_reader_which_role_it_needs(make_cluster):
    cluster = make_cluster(size=1, tls=True)
    cluster.start_processes()
    client = BlockingClient(cluster.addresses, tls=cluster.credentials("reader"), sessions=False)
    with client, pytest.raises(Unauthorized, match="needs the role admin; reader/"):
        data._Requests(client, b"").ask("tables", timeout=60)


@pytest.mark.skipif(not shutil.which("haproxy"), reason="needs HAProxy")
def test_behind_haproxy_a_killed_leader_costs_no_write(make_cluster, firewalled, tmp_path):
    cluster = make_cluster(settings={"forward": True})
    cluster.start_processes()
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        servers = "".join(
            f"  server {id} 127.0.0.1:{port_of(node.address)}\n"
            for id, node in cluster.nodes.items()
        )
        Path(tmp_path, "haproxy.cfg").write_text(
            f"global\n  maxconn 200\nlisten raft\n  mode tcp\n  bind fd@0\n"
            f"  timeout connect 1s\n  timeout client 1m\n  timeout server 1m\n"
            f"  retries 0\n{servers}"
        )
        # haproxy refuses a descriptor with a high number.
        haproxy = subprocess.Popen(
            ["haproxy", "-db", "-f", tmp_path / "haproxy.cfg"], stdin=listener
        )
        stack.callback(haproxy.wait)
        stack.callback(haproxy.kill)
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        raft = firewalled(cluster.addresses, "-e", address, "--json")
        client = stack.enter_context(BlockingClient(address, timeout_seconds=30))

        client.write(["set", "ready", 1], 60)
        leader = raft("member", "list")["leader"]
        for number in range(1, 41):
            if number == 20:
                cluster.kill(leader)
            assert client.write(["append", "numbers", number]) == number
        for _ in cluster.nodes:
            assert raft("read", '["get", "numbers"]') == list(range(1, 41))
            assert [each["node"] for each in raft("status")["problems"]] == [leader]
        raft("backup", tmp_path / "saved")


@contextlib.contextmanager
def proxy_to(targets, seconds=0):
    """Yield an address whose connections reach the next of `targets`, after `seconds`.

    For a target that is None, the connection is closed.
    """
    sockets, threads = [], []

    def pump(source, target, delay):
        time.sleep(delay)
        with contextlib.suppress(OSError):
            while content := source.recv(65536):
                target.sendall(content)

    def accept():
        with contextlib.suppress(OSError):
            while True:
                sockets.append(near := listener.accept()[0])
                if (address := next(targets)) is None:
                    near.close()
                    continue
                sockets.append(far := socket.create_connection(("127.0.0.1", port_of(address))))
                for arguments in ((near, far, seconds), (far, near, 0)):
                    threads.append(threading.Thread(target=pump, args=arguments))
                    threads[-1].start()

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        accepting = pool.submit(accept)
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            accepting.result()
            for each in sockets:
                with contextlib.suppress(OSError):
                    each.shutdown(socket.SHUT_RDWR)
            for thread in threads:
                thread.join()
            for each in sockets:
                each.close()


def test_a_load_balancer_may_choose_any_node(make_cluster, firewalled):
    cluster = make_cluster(settings={"forward": True, "election_timeout": 1.0})
    cluster.start_processes()
    with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
        client.write(["set", "k", 1])
        leader, _ = client.leader()
        gone, other = (id for id in cluster.nodes if id != leader)
        client.remove(gone)
        while client.status(cluster.node(gone).address)["leader"]:
            time.sleep(0.05)

        def raft(first, *words):
            targets = (id and cluster.node(id).address for id in chain(first, repeat(leader)))
            with proxy_to(targets) as address:
                return firewalled(cluster.addresses, "-e", address, "-t", 20, "--json")(*words)

        assert raft([gone], "kv", "get", "k") == 1
        nodes = raft([None, gone, other, gone], "version")["nodes"]
        assert {each["id"]: each["error"] for each in nodes} == {leader: "", other: ""}
        (taken,) = raft([other], "snapshot", other)["nodes"]
        assert client.status(other)["snapshot_index"] == taken["snapshot_index"]


def test_a_blocking_client_keeps_a_connection_that_arrives_late(shared, silent_port):
    with proxy_to(repeat(shared.addresses[0]), 0.5) as far:
        addresses = [far, f"127.0.0.1:{silent_port}"]
        with BlockingClient(addresses, connect_timeout_seconds=0.1) as client:
            assert client.status(timeout=30)["id"] == "node1"


def test_a_slow_lookup_is_named_and_holds_up_no_other_address(shared, monkeypatch):
    resolve, answers = socket.getaddrinfo, threading.Event()

    def slowly(host, *more, **named):
        assert host != "localhost" or answers.wait(30)
        return resolve("127.0.0.1", *more, **named)

    monkeypatch.setattr(socket, "getaddrinfo", slowly)
    slow = f"localhost:{port_of(shared.addresses[0])}"
    with BlockingClient([slow, *shared.addresses], connect_timeout_seconds=0.2) as client:
        assert client.leader(20)
    with BlockingClient(slow) as client:
        with pytest.raises(Timeout, match="looking up its name took"):
            client.leader(0.3)
        answers.set()
        assert client.leader(20)


def test_a_longer_timeout_waits_for_a_distant_node(shared, capsys):
    with proxy_to(repeat(shared.addresses[0]), 1.5) as far:
        assert main.run(["version", "-e", far, "-t", "30", "--json"]) == 0
    assert [each["error"] for each in json.loads(capsys.readouterr().out)["nodes"]] == [""] * 3


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_port_that_accepts_and_closes_may_be_a_proxy(make_cluster, has_tls):
    tls = make_cluster(size=1, tls=True).credentials("admin") if has_tls else None
    with socket.create_server(("127.0.0.1", 0)) as proxy, ThreadPoolExecutor(1) as pool:
        address = f"127.0.0.1:{proxy.getsockname()[1]}"
        with BlockingClient(address, tls=tls) as client:
            asking = pool.submit(client.status, address, 30)
            with proxy.accept()[0] as connection:
                connection.recv(65536)
            assert isinstance(asking.exception(), NotAppended | Timeout)
    assert "the node behind it may be down" in str(asking.exception())
