"""Single and concurrent calls through each interface."""

import asyncio
import http.client
import json
import ssl
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import gatherResults

import raft
from benchmarks.timings import apps
from benchmarks.timings.measuring import (
    OPTIONS,
    TIMEOUT_SECONDS,
    Cluster,
    Milliseconds,
    chosen,
    in_reactor,
    once,
    records,
    row,
    scaled,
    show,
    timed,
)
from raft.aio import AsyncClient, AsyncNode
from raft.blocking import BlockingClient
from raft.config.node_files import HTTP_ABOVE_PEERS
from raft.machines.kv import KeyValueStore

Call = Callable[[Any], Awaitable[Any]]

_NUMBERS = "WITH c(k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM c WHERE k < ?) SELECT k FROM c"
_JOIN = "INSERT INTO joined SELECT a.k, b.k FROM n AS a JOIN n AS b USING (k) WHERE a.k <= ?"


def write_of(machine: str, key: str, value: list[Any]) -> list[Any]:
    if machine == "sqlite":
        return ["execute", "REPLACE INTO d VALUES (?, ?)", [key, "x" * 35 * len(value)]]
    return ["put", {"key": key, "value": value}] if machine == "App" else ["set", key, value]


def read_of(machine: str) -> list[Any]:
    if machine == "sqlite":
        return ["query", "SELECT v FROM d WHERE k = ?", ["k"]]
    return ["get", {"key": "k"} if machine == "App" else "k"]


async def _one_by_one(call: Call, request: object, count: int) -> None:
    for _ in range(count):
        await call(request)


def _through(
    label: str,
    cluster: Cluster | None,
    machine: str,
    run: Callable[[Any], object],
    write: Call,
    read: Call,
    gather: Call | None = None,
) -> None:
    """Time single calls by the size of the value, and concurrent ones by their number."""

    async def together(call: Call, requests: list[object]) -> None:
        await gather([call(each) for each in requests])

    def requests(kind: str, count: int) -> list[object]:
        if kind == "read":
            return [read_of(machine)] * count
        return [write_of(machine, f"c{each}", records(1)) for each in range(count)]

    if machine == "sqlite":
        row(
            f"sqlite {label} INSERT ... SELECT of a join, rows",
            cluster,
            (1500, 15_000),
            lambda size: run(partial(_one_by_one, write, ["execute", _JOIN, [size]], 1)),
        )
    small = write_of(machine, "k", records(1))
    for kind, call in ("write", write), ("read", read):
        found: list[Milliseconds] = []
        for size, count in zip(sizes := [1, *scaled(400, 4000)], (60, 8, 8), strict=True):
            run(partial(_one_by_one, write, command := write_of(machine, "k", records(size)), 2))
            request = command if kind == "write" else read_of(machine)
            with timed(cluster, found, count):
                run(partial(_one_by_one, call, request, count))
        show(f"{machine} {label} {kind}, records in the value", sizes, found)
        if gather is not None:
            run(partial(_one_by_one, write, small, 1))
            row(
                f"{machine} {label} {kind}s at once",
                cluster,
                (200, 2000),
                lambda given, call=call: run(partial(together, call, given)),
                partial(requests, kind),
                3,
            )


def _blocking(
    label: str,
    cluster: Cluster,
    machine: str,
    write: Callable[[Any], object],
    read: Callable[[Any], object],
) -> None:
    def run(function: Callable[[], Any]) -> None:
        with suppress(StopIteration):
            function().send(None)

    async def call(function: Callable[[Any], object], request: object) -> None:
        function(request)

    _through(label, cluster, machine, run, partial(call, write), partial(call, read))


def _on_loop(
    label: str, cluster: Cluster | None, machine: str, caller: AsyncClient | AsyncNode
) -> None:
    def run(function: Callable[[], Any]) -> None:
        loop.run_until_complete(function())

    loop = asyncio.new_event_loop()
    run(caller.__aenter__)
    write, read = (partial(each, timeout=TIMEOUT_SECONDS) for each in (caller.write, caller.read))
    _through(label, cluster, machine, run, write, read, lambda calls: asyncio.gather(*calls))
    run(partial(caller.__aexit__, None, None, None))
    loop.close()


def _http(cluster: Cluster, machine: str) -> None:
    def ask(path: str, body: object = None) -> None:
        content = None if body is None else json.dumps(body)
        web.request(
            "POST" if content else "GET", path, content, {"Content-Type": "application/json"}
        )
        text = (answer := web.getresponse()).read()
        assert answer.status == 200, text[:300]

    address = f"{cluster.leader.place.host}:{cluster.leader.place.port + HTTP_ABOVE_PEERS}"
    web = http.client.HTTPConnection(address)
    if OPTIONS.tls:
        context = ssl.create_default_context(cafile=cluster.root / "tls/authorities.pem")
        context.load_cert_chain(cluster.root / "tls/admin.pem")
        web = http.client.HTTPSConnection(address, context=context)
    _blocking("HTTP", cluster, machine, partial(ask, "/v1/write"), partial(ask, "/v1/read"))
    if machine == "App":

        def method(request: list[Any]) -> None:
            ask(f"/v1/methods/{request[0]}", request[1])

        _blocking("HTTP method", cluster, machine, method, method)
    for path in ("/status", "/metrics", "/health/ready", "/") if machine == "kv" else ():
        once(f"GET {path}", cluster, partial(ask, path), 10)


def _clients_of(cluster: Cluster, machine: str) -> None:
    client = cluster.client
    if machine == "sqlite":
        client.write(["execute", "CREATE TABLE d (k TEXT PRIMARY KEY, v TEXT)"])
        tables = [["CREATE TABLE joined (a, b)"], ["CREATE TABLE n (k INTEGER PRIMARY KEY)"]]
        client.write(["many", [*tables, [f"INSERT INTO n {_NUMBERS}", scaled(15_000)]]])
    _blocking("blocking", cluster, machine, client.write, client.read)
    row(
        f"{machine} blocking write_many",
        cluster,
        (500, 5000),
        lambda commands: list(client.write_many(commands)),
        lambda size: [write_of(machine, f"m{each}", records(1)) for each in range(size)],
    )
    _http(cluster, machine)
    if machine == "App":
        proxy, rows = apps.Remote(client), [apps.Row(**each) for each in records(*scaled(4000))]
        _blocking(
            "proxy",
            cluster,
            machine,
            lambda it: proxy.put("k", rows[: len(it[1]["value"])]),
            lambda _: proxy.get("k"),
        )
    _on_loop("asyncio", cluster, machine, AsyncClient(cluster.addresses, **cluster.options))
    twisted = in_reactor(partial(raft.RaftClient, cluster.addresses, **cluster.options))
    _through("Deferred", cluster, machine, in_reactor, twisted.write, twisted.read, gatherResults)
    in_reactor(twisted.close)

    def write_with_new_client() -> None:
        with BlockingClient(cluster.addresses, **cluster.options) as new:
            new.write(write_of(machine, "k", records(1)))

    once(f"{machine} a new blocking client and one write", cluster, write_with_new_client, 20)
    once(f"{machine} client.status()", cluster, client.status, 10)


def clients() -> None:
    for machine in chosen("Hand", "kv", "coordination", "sqlite", "App"):
        with Cluster(machine) as cluster:
            _clients_of(cluster, machine)


def _embedded(machine: str, kind: type, root: Path) -> None:
    async def start() -> None:
        settings = raft.NodeSettings("e", str(root / "e"), f"unix:{root}/e.peers")
        nodes.append(await raft.start_node("e", settings, kind()))
        await raft.set_configuration("e", ["e"], TIMEOUT_SECONDS)
        await nodes[0].when_ready()

    nodes: list[raft.RaftService] = []
    once(f"{machine} start_node until it is ready", None, partial(in_reactor, start))
    write, read = (partial(each, "e", timeout=TIMEOUT_SECONDS) for each in (raft.write, raft.read))
    _through("by name", None, machine, in_reactor, write, read, gatherResults)
    write = partial(nodes[0].write_once, timeout=TIMEOUT_SECONDS)
    read = partial(nodes[0].read, timeout=TIMEOUT_SECONDS, retry=True)
    _through("with retries", None, machine, in_reactor, write, read, gatherResults)
    once(f"{machine} raft.status", None, partial(in_reactor, partial(raft.status, "e")), 100)
    once(f"{machine} stop_node", None, partial(in_reactor, partial(raft.stop_node, "e")))
    places = f'peers = "unix:{root}/a.peers"\nclients = "unix:{root}/a.clients"\n'
    (root / "a.toml").write_text(
        '[node]\nid = "a"\ncluster = "c"\ndata_directory = "a"\n'
        f'[listen]\n{places}[[members]]\nid = "a"\n{places}'
    )
    _on_loop("AsyncNode", None, machine, AsyncNode(root / "a.toml", kind()))


def embedded() -> None:
    kinds = {"Hand": apps.Hand, "kv": KeyValueStore, "App": apps.App}
    for machine in chosen(*kinds):
        with tempfile.TemporaryDirectory() as directory:
            _embedded(machine, kinds[machine], Path(directory))
