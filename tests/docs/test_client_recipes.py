"""The recipes for clients and classes do their jobs with several hosts, twice, and in an outage."""

import os
import shutil
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterable
from contextlib import suppress
from copy import copy
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from twisted.internet.defer import ensureDeferred, succeed
from zope.interface import implementer

import raft
from raft import errors
from raft.blocking import BlockingClient
from raft.errors import CommandError, RaftError, Refused, Timeout
from raft.machines.kv import KeyValueStore
from raft.machines.sqlite import SQLiteDatabase
from raft.objects import DeferredProxy
from raft.testing import InProcessCluster
from raft.testing.cluster.world import Outcome
from raft.testing.processes import ProcessCluster
from tests.docs.recipes import ROOT, block, defined, example, outage

CLIENT = "howto/client.md"
NAMES = {name: getattr(errors, name) for name in dir(errors) if name[0].isupper()}
NAMES |= {"raft": raft, "RaftClient": raft.RaftClient, "suppress": suppress, "Iterable": Iterable}


class Payments(KeyValueStore):
    def apply(self, command, context):
        if command[1] == "uncovered":
            raise CommandError("funds", "not enough money")
        return super().apply(["append", "paid", command[1]], context)


class Journal:
    pending = False

    def save(self, session, order):
        self.pending, self.session, self.order = True, session, order

    def clear(self):
        self.pending = False


@pytest.fixture
def bank():
    with InProcessCluster(Payments) as cluster:
        recipe = defined(CLIENT, "async def pay", Journal=Journal, **NAMES)
        clients = []

        def connect(_, **options):
            clients.append(cluster.client(**options))
            return clients[-1]

        recipe.RaftClient = connect
        yield cluster, recipe, clients, lambda: cluster.run(cluster.client().read(["get", "paid"]))


def test_an_order_is_paid_once_wherever_its_program_crashes(bank):
    cluster, recipe, clients, paid = bank
    for order in range(6):
        journal = Journal()
        Outcome(ensureDeferred(recipe.pay([], journal, order)))
        cluster.until(lambda journal=journal: journal.pending)
        cluster.advance(order * 0.0005)
        saved = copy(journal)
        cluster.crash(clients[-1])
        for _ in range(2):
            cluster.run(recipe.start([], saved))
    assert paid() == list(range(6))


def test_a_refused_order_does_not_stop_the_next_start(bank):
    cluster, recipe, _, paid = bank
    with pytest.raises(Refused):
        cluster.run(recipe.pay([], journal := Journal(), "uncovered"))
    cluster.run(recipe.start([], journal))
    cluster.run(recipe.pay([], journal, "next"))
    assert paid() == ["next"]


def test_an_order_that_an_outage_left_open_is_not_overwritten(bank):
    cluster, recipe, _, paid = bank
    first = Outcome(ensureDeferred(recipe.pay([], journal := Journal(), "first")))
    cluster.until(lambda: journal.pending)
    with outage(cluster):
        pass
    assert isinstance(first.value, Timeout)
    with suppress(RuntimeError):
        cluster.run(recipe.pay([], journal, "second"))
    cluster.run(recipe.start([], journal))
    assert paid().count("first") == 1


def test_a_waiting_client_hears_of_changes_after_an_outage():
    source = (ROOT / "examples/presence.tac").read_text().partition("\ndef expiry")[0]
    exec(source, names := {"__name__": "presence"})
    given = NAMES | {"Presence": names["Presence"], "implementer": implementer}
    machine, heard = defined(CLIENT, "class WaitingPresence", **given).WaitingPresence, []
    follow = defined(CLIENT, "async def follow", print=heard.append, **NAMES).follow
    with InProcessCluster(machine) as cluster:
        cluster.run(cluster.client().write(["seen", "ada"]))
        Outcome(ensureDeferred(follow(cluster.client())))
        cluster.advance(15)
        with outage(cluster):
            assert heard == [["ada"]]
        cluster.run(cluster.client().write(["seen", "bo"]))
        cluster.advance(5)
        assert heard == [["ada"], ["ada", "bo"]]


def test_a_bulk_write_names_each_row_that_an_outage_may_have_cost():
    said, rows = [], [(str(n), n) for n in range(300)]
    store = defined(CLIENT, "def store", print=lambda *it: said.append(it), **NAMES).store
    with InProcessCluster(KeyValueStore) as cluster:
        client = cluster.client()
        with outage(cluster):
            cluster.run(store(client, rows))
        (_, unknown), (_, again, _, taken) = said[-2:]
        said.clear()
        assert {*unknown, *again, *range(taken, 300)} == set(range(300))
        cluster.run(store(client, rows))
        assert (cluster.run(client.read(["count"])), said) == (300, [])


def test_a_cache_is_current_after_its_node_was_cut_off():
    with InProcessCluster(KeyValueStore) as cluster:
        id = next(each for each in cluster.nodes if each != cluster.leader)
        service, client = cluster.nodes[id], cluster.client()
        node = SimpleNamespace(service=service, read=lambda it: service.read(it, retry=True))
        cache = example("cache.py").Cache(node)
        cluster.run(client.write(["set", "a", 1]))
        assert cluster.run(cache.get("a")) == 1
        cluster.cut_off(id)
        cluster.run(client.write(["set", "a", 2]))
        with pytest.raises(RaftError):
            cluster.run(cache.get("b"))
        cluster.run(client.write(["set", "b", 3]))
        cluster.heal()
        cluster.advance(5)
        assert [cluster.run(cache.get(key)) for key in "ab"] == [2, 3]


def test_the_publisher_begins_again_after_an_outage_and_leaves_out_refusals():
    publish_sales, heard = example("sqlite_publisher.py").publish_sales, []
    with InProcessCluster(lambda path: SQLiteDatabase(path + "/db"), nodes=1) as cluster:
        client, sell = cluster.client(), ["execute", "INSERT INTO sale VALUES (1)"]
        cluster.run(client.write(["execute", "CREATE TABLE sale (item INTEGER PRIMARY KEY)"]))
        cluster.run(client.write(sell))
        with outage(cluster, 1):
            pass
        publish_sales(cluster.nodes["n1"], lambda *both: heard.append(both))
        with pytest.raises(Refused):
            cluster.run(client.write(sell))
        cluster.advance(1)
    assert (heard[0][0], heard[1:]) == ("cleared", [("rows", [[1, 1]])])


def proxy(cluster, machine):
    return type("Remote", (DeferredProxy, machine), {})(cluster.client())


def test_a_follower_of_changes_misses_no_loan_in_an_outage():
    page, heard = "howto/replicated-class.md", []
    machine = defined(page, "class Library").Library
    with InProcessCluster(machine) as cluster:
        ada, bo = proxy(cluster, machine), proxy(cluster, machine)
        cluster.run(ada.lend("Emma", "Ada"))
        with pytest.raises(Refused):
            cluster.run(bo.lend("Emma", "Bo"))
        recipe = defined(page, "library.changes()", library=ada)
        recipe.load_everything = lambda: succeed(heard.append(None))
        recipe.reload = lambda keys: succeed(heard.extend(keys))
        following = Outcome(ensureDeferred(recipe.follow()))
        cluster.advance(1)
        with outage(cluster):
            assert heard == [None]
        cluster.run(bo.lend("Ulysses", "Bo"))
        cluster.advance(5)
        assert not following.fired, following.value
        assert None in heard[1:] or ("loans", "Ulysses") in heard


def test_each_member_gets_one_invoice_a_month_through_an_outage():
    machine = defined("howto/coordinated.md", "class Club").Club
    with InProcessCluster(machine) as cluster:
        cluster.date = datetime(2030, 1, 15, tzinfo=UTC)
        club, queue = proxy(cluster, machine), cluster.coordination().queue("invoices")
        for member in ("Ada", "Bo"):
            cluster.run(club.join(member))
        with outage(cluster, 1):
            cluster.date = datetime(2030, 2, 2, tzinfo=UTC)
        cluster.advance(5)
        with outage(cluster, 1):
            cluster.date = datetime(2030, 3, 2, tzinfo=UTC)
        cluster.advance(5)
        assert [cluster.run(queue.get()).value["member"] for _ in range(6)] == ["Ada", "Bo"] * 3
        more = Outcome(queue.get())
        cluster.advance(5)
        assert not more.fired


def test_the_ledger_charges_each_month_once_through_an_outage():
    machine = example("ledger.py").Ledger
    with InProcessCluster(machine) as cluster:
        cluster.date = datetime(2030, 1, 15, tzinfo=UTC)
        ledger = proxy(cluster, machine)
        cluster.run(ledger.open(1, "ada@example.com"))
        with pytest.raises(Refused):
            cluster.run(proxy(cluster, machine).open(2, "Ada@example.com"))
        first = cluster.run(ledger.total())
        for month in (2, 3):
            with outage(cluster, 1):
                cluster.date = datetime(2030, month, 2, tzinfo=UTC)
            cluster.advance(5)
            assert cluster.run(ledger.total()) == first + 500 * (month - 1)


def shell(script, directory, **programs):
    """Run `script` with shell scripts in place of some programs."""
    for name, text in programs.items():
        (directory / name).write_text(f"#!/bin/sh\n{text}\n")
        (directory / name).chmod(0o755)
    path = {"PATH": f"{directory}:{os.environ['PATH']}"}
    return subprocess.run(
        ["sh", "-c", script], cwd=directory, env=os.environ | path, capture_output=True, timeout=30
    )


@pytest.mark.integration
def test_the_reload_loop_sees_each_change_although_its_command_reads_input(tmp_path):
    """ssh does that, for example."""
    loop = block("howto/coordination/shell.md", "./reconfigure").splitlines()[-1]
    done = shell(loop, tmp_path, raft="printf '1\\n2\\n3\\n'", reconfigure="cat >&2; echo ran")
    assert done.stdout.split() == [b"ran"] * 3


class LosesAnAnswer(socketserver.BaseRequestHandler):
    """A proxy for HTTP that loses the answer to the first write."""

    def handle(self):
        request = b""
        while not request.endswith((b"}", b"]")):
            request += self.request.recv(65536)
        with socket.create_connection(self.server.node, 30) as node:
            node.sendall(request.replace(b"\r\n", b"\r\nConnection: close\r\n", 1))
            answer = b"".join(iter(lambda: node.recv(65536), b""))
        self.server.writes += b"/v1/write" in request
        if self.server.writes != 1:
            self.request.sendall(answer)


@pytest.mark.integration
@pytest.mark.slow
@pytest.mark.skipif(not all(map(shutil.which, ("curl", "jq"))), reason="needs curl and jq")
def test_each_run_of_the_http_script_appends_once_although_an_answer_is_lost(tmp_path):
    cluster = ProcessCluster(tmp_path / "cluster", 1, settings={"http_api": True})
    with socketserver.TCPServer(("127.0.0.1", 0), LosesAnAnswer) as proxy:
        proxy.node, proxy.writes = ("127.0.0.1", cluster.node("node1").place.port + 2000), 0
        script = block("howto/http-api.md", "--retry-all-errors")
        script = script.replace("9001", str(proxy.server_address[1]))
        (thread := threading.Thread(target=proxy.serve_forever, args=[0.01])).start()
        try:
            cluster.start_processes()
            with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
                client.open_session()
                for runs in (1, 2):
                    done = shell(script, tmp_path)
                    assert client.read(["get", "log"]) == ["started"] * runs, done
            assert proxy.writes == 3
        finally:
            proxy.shutdown()
            thread.join()
            cluster.destroy()
