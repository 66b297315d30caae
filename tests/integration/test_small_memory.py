"""Nodes with a small memory limit outlast any number of writes to a small state."""

from __future__ import annotations

import resource
import socket
import sys
from collections import Counter
from contextlib import ExitStack
from selectors import EVENT_READ, DefaultSelector

import pytest

from raft.blocking import BlockingClient
from raft.codec import PLAIN
from raft.config import read_config
from raft.core.options import Options
from raft.errors import RaftError
from raft.node.bounds import Bounds
from raft.node.settings import NodeSettings, fitted
from raft.ops import process_usage
from raft.tap import settings_of
from raft.testing.processes import ProcessCluster
from raft.transport.arguments import pack_commands
from raft.transport.boxes import BoxParser, encode_box, gather
from raft.transport.endpoints import parse_dial, parse_listen

LIMIT_BYTES = 128 << 20


def send(stack, address, request):
    """Send `request` on a new connection, and return its socket."""
    reader = stack.enter_context(socket.socket())
    # Otherwise the kernel would take each answer whole, as it does only on loopback.
    reader.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
    reader.connect((address.host, address.port))
    reader.sendall(request)
    return reader


@pytest.mark.parametrize(("limit_mib", "cache_mib"), [(64, 2), (128, 4), (512, 64), (9999, 64)])
def test_only_the_default_sizes_follow_the_limit(limit_mib, cache_mib, monkeypatch):
    monkeypatch.setattr(process_usage, "memory_limit_bytes", lambda: limit_mib << 20)
    given = NodeSettings("a", "", "", bounds=Bounds(queued_bytes=99 << 20))
    sized = fitted(given, process_usage.memory_share())
    assert (sized.bounds.cache_bytes >> 20, sized.bounds.queued_bytes >> 20) == (cache_mib, 99)
    assert sized.options.max_uncommitted_bytes >> 20 == cache_mib
    assert sized.options.election_timeout_seconds == Options().election_timeout_seconds


@pytest.mark.parametrize(("line", "size_mib"), [("", 4), ("uncommitted_bytes = 67_108_864", 64)])
def test_a_size_in_the_file_stays_even_if_it_is_the_default(line, size_mib, tmp_path, monkeypatch):
    monkeypatch.setattr(process_usage, "memory_limit_bytes", lambda: LIMIT_BYTES)
    (file := tmp_path / "node.toml").write_text(
        f'[node]\nid = "a"\ndata_directory = "data"\ncluster = "c"\n[limits]\n{line}\n'
        f'[listen]\npeers = "unix:{tmp_path}/p"\nclients = "unix:{tmp_path}/c"\n'
    )
    sized = fitted(settings_of(read_config(file)), process_usage.memory_share())
    assert sized.options.max_uncommitted_bytes >> 20 == sized.bounds.queued_bytes >> 20 == size_mib
    assert not line or sized.options.max_uncommitted_bytes == 67_108_864


@pytest.mark.integration
@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only there does the limit cover all memory")
@pytest.mark.parametrize(
    ("count", "size_bytes", "is_bulk"),
    [
        (2000, 50_000, True),
        pytest.param(5000, 50_000, False, marks=pytest.mark.deep),
        pytest.param(5000, 50_000, True, marks=pytest.mark.deep),
        pytest.param(1_200_000, 16, True, marks=pytest.mark.deep),
    ],
)
def test_three_nodes_with_128_mib(count, size_bytes, is_bulk, tmp_path):
    cluster = ProcessCluster(tmp_path, settings={"election_timeout": 1.5})
    commands = (["set", "k", f"{number:0{size_bytes}}"] for number in range(count))
    try:
        for node in cluster.nodes.values():
            node.start(lambda: resource.setrlimit(resource.RLIMIT_DATA, (LIMIT_BYTES,) * 2))
        with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
            results = client.write_many(commands) if is_bulk else map(client.write, commands)
            assert sum(not isinstance(each, RaftError) for each in results) == count
            for id in cluster.nodes:
                assert client.status(id)["memory_limit_bytes"] == LIMIT_BYTES
        assert len(cluster.running) == 3
    finally:
        cluster.destroy()


@pytest.mark.integration
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.skipif(sys.platform != "linux", reason="only there does the limit cover all memory")
def test_200_reads_of_a_megabyte_at_once_fit_into_128_mib(tmp_path):
    cluster = ProcessCluster(tmp_path, 1)
    value, ((id, node),) = bytes(1_000_000), cluster.nodes.items()
    queries = pack_commands([PLAIN.encode(["get", "k"])])
    pairs = {b"_ask": b"1", b"_command": b"Read", b"queries": queries, b"timeout_ms": b"60000"}
    with ExitStack() as stack:
        stack.callback(cluster.destroy)
        node.start(lambda: resource.setrlimit(resource.RLIMIT_DATA, (LIMIT_BYTES,) * 2))
        client = stack.enter_context(BlockingClient(cluster.addresses, timeout_seconds=60))
        client.write(["set", "k", value])
        address, selector = parse_dial(node.address), stack.enter_context(DefaultSelector())
        for _ in range(200):
            reader = send(stack, address, encode_box(list(pairs.items())))
            selector.register(reader, EVENT_READ, BoxParser(2 << 20, 100))
        # The node answers this after it has tried all of those.
        client.read(["count"])
        sizes: list[int] = []
        while len(sizes) < 200 and (ready := selector.select(60)):
            for key, _ in ready:
                chunk = key.fileobj.recv(1 << 16)
                assert chunk
                key.data.feed(chunk, lambda box: sizes.append(len(gather(box, b"results"))))
        assert sum(size > len(value) for size in sizes) == 200
        peak_bytes = client.status(id)["most_resident_bytes"]
        print(f"The node's peak was {peak_bytes >> 20} MiB.")
        assert peak_bytes < LIMIT_BYTES


@pytest.mark.integration
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.skipif(sys.platform != "linux", reason="only there does the limit cover all memory")
def test_200_such_reads_over_http_fit_too_even_if_some_callers_leave(tmp_path):
    cluster = ProcessCluster(tmp_path, 1, settings={"http_api": True})
    value, ((id, node),) = "v" * 1_000_000, cluster.nodes.items()
    request = (
        b"POST /v1/read?timeout=60 HTTP/1.0\r\nContent-Type: application/json\r\n"
        b'Content-Length: 11\r\n\r\n["get","k"]'
    )
    with ExitStack() as stack:
        stack.callback(cluster.destroy)
        node.start(lambda: resource.setrlimit(resource.RLIMIT_DATA, (LIMIT_BYTES,) * 2))
        client = stack.enter_context(BlockingClient(cluster.addresses, timeout_seconds=60))
        client.write(["set", "k", value])
        address = parse_listen(read_config(node.config_path).listen.http)
        readers = [send(stack, address, request) for _ in range(220)]
        client.read(["count"])
        for reader in readers[:20]:
            reader.close()
        sizes, selector = Counter(), stack.enter_context(DefaultSelector())
        for reader in readers[20:]:
            selector.register(reader, EVENT_READ)
        while selector.get_map() and (ready := selector.select(60)):
            for key, _ in ready:
                sizes[key.fd] += len(chunk := key.fileobj.recv(1 << 16))
                if not chunk:
                    selector.unregister(key.fileobj)
        assert sum(size > len(value) for size in sizes.values()) == 200
        peak_bytes = client.status(id)["most_resident_bytes"]
        print(f"The node's peak was {peak_bytes >> 20} MiB.")
        assert peak_bytes < LIMIT_BYTES


@pytest.mark.integration
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.skipif(sys.platform != "linux", reason="only there does the limit cover all memory")
def test_http_callers_that_do_not_read_give_their_budget_to_others(tmp_path):
    cluster = ProcessCluster(tmp_path, 1, settings={"http_api": True})
    value, (node,) = "v" * 1_000_000, cluster.nodes.values()
    request = (
        b"POST /v1/read HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        b'Content-Length: 11\r\n\r\n["get","k"]'
    )
    with ExitStack() as stack:
        stack.callback(cluster.destroy)
        node.start(lambda: resource.setrlimit(resource.RLIMIT_DATA, (LIMIT_BYTES,) * 2))
        client = stack.enter_context(BlockingClient(cluster.addresses, timeout_seconds=60))
        client.write(["set", "k", value])
        address = parse_listen(read_config(node.config_path).listen.http)
        # Four of these answers nearly fill the budget.
        for _ in range(5):
            assert send(stack, address, request).recv(1) == b"H"
        assert client.read(["get", "k"], timeout=20) == value
