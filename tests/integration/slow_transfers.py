"""Large transfers over a `SlowLink`, each a program that exits with 0 if it has succeeded.

Run one in a network namespace of its own, and in an empty directory:
`python -m tests.integration.slow_transfers NAME [tls] [proxy] [RATE]`. With `proxy`, each
connection between the hosts passes through a TCP proxy on either of them.
"""

from __future__ import annotations

import asyncio
import http.client
import json
import resource
import sqlite3
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from twisted.internet import task

from raft import Credentials, RaftClient
from raft.aio import AsyncClient, AsyncCoordination
from raft.blocking import BlockingClient
from raft.errors import RaftError, Timeout
from raft.security.authority import found_directory
from raft.testing.processes import start_process, twistd
from tests.integration import slow_link
from tests.integration.slow_link import FAR, NEAR, SlowLink

SECONDS = 150
"""The timeout of a call, which no transfer needs."""
LARGE = "v" * 500_000
"""It takes four seconds, which is twice the silence after which a client leaves a connection."""
RAFT = [sys.executable, "-c", "from raft.cli.main import main; main()"]
NOTES = """
from raft.objects import Durable, Table

class Notes(Durable):
    notes: Table[str, str]
"""


class Hosts:
    """The link, and one cluster whose nodes are on either side of it."""

    def __init__(self, words: list[str]) -> None:
        self.link = SlowLink(*(each for each in words if each.endswith("bit")))
        self.has_tls, self._has_proxies = "tls" in words, "proxy" in words
        self.places: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen] = {}
        self.options = {"allow_plaintext": True, "timeout_seconds": SECONDS}

    def found(self, places: dict[str, str], machine: str = "kv", limits: str = "") -> None:
        """Write the files of nodes on the given hosts. The first is the preferred leader."""
        self.places = places
        if self.has_tls:
            found_directory(Path("tls"), "slow", dict.fromkeys(places, (NEAR, FAR)))
            self.options = {"tls": Credentials("tls/admin.pem"), "timeout_seconds": SECONDS}
        members = "".join(
            f'[[members]]\nid = "{id}"\npeers = "{self._through_proxies(id, 7000)}"\n'
            f'clients = "{self._through_proxies(id, 8000)}"\n'
            for id in places
        )
        for at, (id, host) in enumerate(places.items()):
            self._through_proxies(id, 9000)
            Path(f"{id}.toml").write_text(
                f'[node]\nid = "{id}"\ncluster = "slow"\ndata_directory = "{id}"\n'
                f'machine = "{machine}"\nforward = true\npriority = {50 if at else 100}\n'
                f'[listen]\npeers = "{host}:{7000 + at}"\nclients = "{host}:{8000 + at}"\n'
                f'http = "{host}:{9000 + at}"\nhttp_api = true\nhttp_hosts = ["{NEAR}"]\n'
                + (
                    f'[tls]\ncertificate = "tls/{id}.pem"\n'
                    if self.has_tls
                    else "allow_plaintext = true\n"
                )
                + f"[timings]\nelection_timeout = 1.5\n[limits]\n{limits}\n{members}"
            )

    def _through_proxies(self, id: str, base: int) -> str:
        """Return the address under which others reach a port, and start its proxies."""
        host, port = self.places[id], base + list(self.places).index(id)
        for proxy in (FAR, NEAR) if self._has_proxies and host == FAR else ():
            words = [sys.executable, "-IS", slow_link.__file__, proxy, port + 100, host, port]
            start_process([*self.link.on(proxy), *map(str, words)], Path("proxy.log").absolute())
            host, port = proxy, port + 100
        return f"{host}:{port}"

    def address(self, id: str, base: int = 8000) -> str:
        """Return the address of a node's port for clients, or with 9000 of that for HTTP."""
        host, port = self.places[id], base + list(self.places).index(id)
        return f"{NEAR}:{port + 200}" if self._has_proxies and host == FAR else f"{host}:{port}"

    def start(self, *ids: str, limits=None) -> None:
        """Start nodes, and wait until the first node of the cluster leads."""
        for id in ids:
            words = [*twistd(), "-n", "--pidfile=", "raft", "--config", f"{id}.toml"]
            log = Path(f"{id}.log").absolute()
            command = [*self.link.on(self.places[id]), *words]
            self.processes[id] = start_process(command, log, limits)
        first = next(iter(self.places))
        until(lambda: self.status(first)["role"] == "leader")

    def alone(self, machine: str = "kv", limits=None) -> str:
        """Start a cluster of one node beyond the link, and return its address."""
        self.found({"a": FAR}, machine)
        self.start("a", limits=limits)
        return self.address("a")

    def client(self, id: str = "a") -> BlockingClient:
        return BlockingClient(self.address(id), **self.options)

    def status(self, id: str) -> dict:
        with self.client(id) as client:
            return client.status(self.address(id))

    def raft(self, *words: str, on: str = NEAR, id: str = "a", given: str = "") -> str:
        """Run a command with its default timeouts, and return what it has printed."""
        access = "--certificate=tls/admin.pem" if self.has_tls else "--allow-plaintext"
        command = [*self.link.on(on), *RAFT, *words, f"--endpoint={self.address(id)}", access]
        return subprocess.run(
            command, input=given, stdout=subprocess.PIPE, text=True, check=True
        ).stdout

    def store(self, values: dict[str, str], id: str = "a") -> None:
        """Store values from the node's own host."""
        self.raft("kv", "import", "-", "-t30", on=self.places[id], id=id, given=lines(values))

    def check_nothing_was_cut(self) -> None:
        for id in self.places:
            assert self.status(id)["stalled_count"] == 0, f"{id} has closed a connection"


def until(condition) -> None:
    deadline = time.monotonic() + SECONDS
    while time.monotonic() < deadline:
        with suppress(RaftError):
            if condition():
                return
        time.sleep(0.2)
    raise AssertionError("the condition has not come true")


def lines(values: dict[str, str]) -> str:
    return "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in values.items())


def rows(count: int, size_bytes: int) -> dict[str, str]:
    return {f"{number:05}": "v" * size_bytes for number in range(count)}


def blocking(hosts: Hosts) -> None:
    with BlockingClient(hosts.alone(), **hosts.options) as client:
        client.write(["set", "k", LARGE])
        assert client.read(["get", "k"]) == LARGE
    assert hosts.link.carried_bytes < 3 * len(LARGE), "a transfer was repeated"


async def _there_and_back(hosts: Hosts, client) -> None:
    await client.write(["set", "k", LARGE])
    assert await client.read(["get", "k"]) == LARGE
    assert hosts.link.carried_bytes < 3 * len(LARGE), "a transfer was repeated"
    await client.close()


def twisted(hosts: Hosts) -> None:
    address = hosts.alone()
    task.react(lambda _: _there_and_back(hosts, RaftClient(address, **hosts.options)))


def aio(hosts: Hosts) -> None:
    asyncio.run(_there_and_back(hosts, AsyncClient([hosts.alone()], **hosts.options)))


def reloading_watch(hosts: Hosts) -> None:
    """Its first page takes longer than the client's default timeout."""
    address = hosts.alone("coordination")
    hosts.store({f"a/{key}": value for key, value in rows(8, 60_000).items()})

    async def load() -> None:
        options = hosts.options | {"timeout_seconds": 3}
        async with AsyncClient([address], **options) as client, AsyncCoordination(client) as keys:
            change = await asyncio.wait_for(anext(keys.watch("a/", reload=True)), SECONDS)
        assert len(change.items) == 8

    asyncio.run(load())


def timeouts(hosts: Hosts) -> None:
    """A caller's timeout holds, and its transfer does not keep later calls waiting for long."""
    address, value = hosts.alone(), "v" * 4_000_000
    hosts.store({"k": value})

    async def calls(client, wait) -> None:
        for call, request in ((client.read, ["get", "k"]), (client.write, ["set", "k", value])):
            with suppress(Timeout):
                await wait(call(request, 1.5))
                raise AssertionError("the timeout was ignored")
            assert await wait(client.read(["get", "other"], 15)) is None
        await wait(client.close())

    asyncio.run(calls(AsyncClient([address], **hosts.options), lambda call: call))
    asyncio.run(calls(hosts.client(), partial(asyncio.sleep, 0)))


def long_request(hosts: Hosts) -> None:
    """The request takes longer than the 30 seconds after which a node closes a stalled one."""
    with BlockingClient(hosts.alone(), **hosts.options) as client:
        client.write(["set", "k", "v" * 4_100_000])
    hosts.check_nothing_was_cut()


def _fill_small_node(hosts: Hosts) -> str:
    """Store a value of which three readers fill the budget for answers, so that a fourth waits."""
    hosts.alone(limits=lambda: resource.setrlimit(resource.RLIMIT_DATA, (128 << 20,) * 2))
    hosts.store({"k": (value := "v" * 2_200_000)})
    return value


def small_memory(hosts: Hosts) -> None:
    value = _fill_small_node(hosts)

    async def read() -> str:
        async with AsyncClient([hosts.address("a")], **hosts.options) as client:
            return await client.read(["get", "k"])

    with ThreadPoolExecutor(4) as pool:
        reads = [pool.submit(hosts.client().read, ["get", "k"]) for _ in range(2)]
        reads += [pool.submit(asyncio.run, read()) for _ in range(2)]
        assert all(each.result() == value for each in reads)
    hosts.check_nothing_was_cut()


def _http(hosts: Hosts, id: str = "a") -> http.client.HTTPConnection:
    address = hosts.address(id, 9000)
    if not hosts.has_tls:
        return http.client.HTTPConnection(address, timeout=SECONDS)
    context = ssl.create_default_context(cafile="tls/authorities.pem")
    context.load_cert_chain("tls/admin.pem")
    return http.client.HTTPSConnection(address, timeout=SECONDS, context=context)


def _post(connection: http.client.HTTPConnection, verb: str, request: list):
    connection.request(
        "POST", f"/v1/{verb}", json.dumps(request), {"Content-Type": "application/json"}
    )
    answer = json.load(connection.getresponse())
    assert "result" in answer, answer
    return answer["result"]


def http_request(hosts: Hosts) -> None:
    hosts.alone()
    _post(connection := _http(hosts), "write", ["set", "k", "v" * 4_100_000])
    assert _post(connection, "read", ["count"]) == 1


def http_answer(hosts: Hosts) -> None:
    hosts.alone()
    hosts.store(rows(1, 0))
    for _ in range(2):
        given = json.dumps(["append", "k", "v" * 3_000_000])
        hosts.raft("write", "-", "-t30", on=FAR, given=given)
    assert _post(connection := _http(hosts), "read", ["get", "k"]) == ["v" * 3_000_000] * 2
    assert _post(connection, "read", ["count"]) == 2


def http_small_memory(hosts: Hosts) -> None:
    value = _fill_small_node(hosts)
    with ThreadPoolExecutor(4) as pool:
        read = partial(_post, verb="read?timeout=60", request=["get", "k"])
        assert list(pool.map(read, [_http(hosts) for _ in range(4)])) == [value] * 4


def forwarding(hosts: Hosts) -> None:
    """The write crosses the link twice, and the leader needs that follower for its quorum."""
    hosts.found({"a": FAR, "b": NEAR})
    hosts.start("a", "b")
    until(lambda: hosts.status("b")["leader"] == "a")
    term = hosts.status("a")["term"]
    connection = _http(hosts, "b")
    _post(connection, "write?timeout=60", ["set", "k", 2 * LARGE])
    assert _post(connection, "read?timeout=30", ["get", "k"]) == 2 * LARGE
    assert hosts.status("a")["term"] == term, "there was an election"


def backup_and_restore(hosts: Hosts) -> None:
    hosts.alone()
    hosts.store(values := rows(4, 100_000))
    hosts.raft("backup", "saved")
    hosts.store({"later": ""})
    hosts.raft("restore", "saved", "--replace", "--yes")
    assert _parsed(hosts.raft("kv", "export", "-t30", on=FAR)) == values


def backup_through_follower(hosts: Hosts) -> None:
    """The follower passes the chunks of the restore on to the leader, and then replicates them."""
    hosts.found({"a": FAR, "b": NEAR})
    hosts.start("a", "b")
    hosts.store(values := rows(6, 100_000))
    hosts.raft("backup", "saved", id="b")
    hosts.store({"later": ""})
    hosts.raft("restore", "saved", "--replace", "--yes", id="b")
    assert _parsed(hosts.raft("kv", "export", "-t30", on=FAR)) == values


def _parsed(text: str) -> dict[str, str]:
    return {each["key"]: each["value"] for each in map(json.loads, text.splitlines())}


def kv_import_and_export(hosts: Hosts) -> None:
    hosts.alone()
    hosts.raft("kv", "import", "-", given=lines(values := rows(600, 1000) | {"large": LARGE}))
    assert _parsed(hosts.raft("kv", "export")) == values


def data_import_and_export(hosts: Hosts) -> None:
    Path("notes.py").write_text(NOTES)
    hosts.alone("notes:Notes")
    values = rows(600, 1000) | {"large": LARGE}
    hosts.raft("data", "import", "notes", "-", given=lines(values))
    assert _parsed(hosts.raft("data", "export", "notes")) == values


def sql_load_and_dump(hosts: Hosts) -> None:
    hosts.alone("sqlite")
    with closing(sqlite3.connect("notes.db")) as database, database:
        database.execute("CREATE TABLE notes (id TEXT, text TEXT)")
        database.executemany("INSERT INTO notes VALUES (?, ?)", rows(600, 1000).items())
    hosts.raft("sql", "load", "notes.db")
    assert hosts.raft("sql", "dump").count("v" * 1000) == 600


def _catch_up(hosts: Hosts, by_snapshot: bool) -> None:
    hosts.found({"a": NEAR, "b": NEAR, "c": FAR}, limits="trailing_bytes = 0" * by_snapshot)
    hosts.start("a", "b", "c")
    hosts.processes["c"].kill()
    hosts.store(values := rows(50, 100_000))
    if by_snapshot:
        hosts.raft("snapshot", "a")
    index = hosts.status("a")["last_index"]
    Path("c.log").unlink()
    earlier = Path("a.log").read_text()
    hosts.start("c")
    until(lambda: hosts.status("c")["last_applied"] >= index)
    size_bytes, log = sum(map(len, values.values())), Path("c.log").read_text()
    assert hosts.link.carried_bytes < 1.5 * size_bytes, "a transfer was repeated"
    assert bool(hosts.status("a")["snapshot_sent_bytes"]) == by_snapshot
    later = Path("a.log").read_text().removeprefix(earlier)
    assert later.count("Connected to node c") == 1, later
    assert "candidate" not in log.partition("the leader is a")[2], "it has lost its leader"
    hosts.check_nothing_was_cut()


catch_up_by_log = partial(_catch_up, by_snapshot=False)
catch_up_by_snapshot = partial(_catch_up, by_snapshot=True)

if __name__ == "__main__":
    globals()[sys.argv[1]](Hosts(sys.argv[2:]))
