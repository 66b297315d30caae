"""A `Durable` class on real nodes: conditional calls, TLS roles, backups and snapshots."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from raft import Member
from raft.aio import AsyncClient, AsyncCoordination
from raft.blocking import BlockingClient, BlockingCoordination
from raft.cli.main import raft as command_line
from raft.errors import CommandError, LeaseLost, Unauthorized
from raft.testing.processes import ProcessCluster
from tests.contract.callers import until
from tests.integration.load import newcomer
from tests.objects.simple_tickets import AsyncTickets, RemoteTickets, Unavailable

pytestmark = [pytest.mark.integration, pytest.mark.slow]

EMAIL = "ada@example.com"


@contextmanager
def running(directory, tls=False, **settings):
    settings = {"machine_path": str(Path(__file__).parent), **settings}
    cluster = ProcessCluster(
        directory, 1, machine="simple_tickets:Tickets", settings=settings, tls=tls
    )
    try:
        cluster.start_processes()
        yield cluster
    finally:
        cluster.destroy()


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    with running(tmp_path_factory.mktemp("tickets"), tls=True) as cluster:
        yield cluster


def connect(kind, cluster, role=""):
    tls = cluster.credentials(role) if role else None
    return kind(cluster.addresses, tls=tls, timeout_seconds=60)


def options(cluster, role):
    certificate = str(cluster.directory / "tls" / f"{role}.pem")
    return ["-e", cluster.addresses[0], "-t", "60", "--certificate", certificate]


def test_a_blocking_proxy_holds_and_finishes(secured):
    with (
        connect(BlockingClient, secured, "writer") as client,
        connect(BlockingCoordination, secured, "writer") as c,
    ):
        tickets = RemoteTickets(client)
        with c.lock("import") as hold:
            order = tickets.using(holding=hold).reserve("B1", EMAIL, 0)
        with pytest.raises(LeaseLost):
            tickets.using(holding=hold).reserve("B2", EMAIL, 0)
        with c.queue("mail").get(timeout=60) as job:
            with pytest.raises(Unavailable):
                tickets.using(finishing=job).pay(order)
            tickets.using(finishing=job).mailed(order)
        with pytest.raises(LeaseLost):
            tickets.using(finishing=job).mailed(order)
        assert tickets.history(order) == ("reserved", "expired", "mailed")
        assert not any(c.queue("mail").counts().values())


def test_an_async_proxy_holds_and_finishes(secured):
    async def main():
        async with (
            connect(AsyncClient, secured, "writer") as client,
            AsyncCoordination(client) as c,
        ):
            tickets = AsyncTickets(client)
            async with c.lock("import") as hold:
                order = await tickets.using(holding=hold).reserve("A1", EMAIL)
            with pytest.raises(LeaseLost):
                await tickets.using(holding=hold).pay(order)
            await tickets.pay(order)
            late = await c.queue("mail").get(seconds=1, timeout=60)
            async with await c.queue("mail").get(timeout=60) as job:
                with pytest.raises(LeaseLost):
                    await tickets.using(finishing=late).mailed(order)
                await tickets.using(finishing=job).mailed(order)
            assert await tickets.history(order) == ("reserved", "paid", "mailed")
            assert not any((await c.queue("mail").counts()).values())

    asyncio.run(main())


def test_a_reader_lists_timers_and_only_an_admin_drives_them(secured):
    def timers(role, *words):
        return CliRunner().invoke(command_line, ["timers", *words, *options(secured, role)])

    with connect(BlockingClient, secured, "writer") as writer:
        order = RemoteTickets(writer).reserve("C1", EMAIL)
        for verb in ("$timer", "$cancel-timer", "$resume-timer"):
            with pytest.raises(Unauthorized):
                writer.write([verb, order])
    for verb in ("cancel", "resume"):
        refused = timers("writer", verb, order)
        assert (refused.exit_code, "admin" in f"{refused.output}{refused.exception}") == (1, True)
    assert order in timers("reader", "list").output
    assert timers("admin", "cancel", order).exit_code == 0
    assert order not in timers("reader", "list").output


def test_a_writer_gets_no_operation_of_an_admin_into_another_command(secured):
    with connect(BlockingClient, secured, "writer") as writer:
        lease, limits = writer.write(["lease", 600]), writer.read(["usage"])["limits"]
        order = RemoteTickets(writer).reserve("D1", EMAIL)
        for operation in (
            ["revoke", lease, True],
            ["limits", {"keys": 1}],
            ["tick", 4e9],
            ["$timer", order],
            ["$cancel-timer", order],
        ):
            terms = {"if": [], "then": [operation]}
            for words in (
                ["mailed", {"order": order}, terms],
                [operation[0], {}, terms],
                [operation[0], {}, *operation[1:]],
                [operation[0]],
            ):
                with pytest.raises((CommandError, Unauthorized)):
                    writer.write(words)
        assert writer.write(["renew", [lease]]) == [True]
        assert writer.read(["usage"])["limits"] == limits
        assert RemoteTickets(writer).history(order) == ("reserved",)
        assert order in [name for name, *_ in writer.read(["$timers", False, 100])]


def test_raft_watch_follows_keys_beside_the_class(secured):
    words = ["-c", "from raft.cli.main import main; main()", "watch", "w/", "--reload"]
    command = [sys.executable, *words, *options(secured, "reader")]
    with (
        connect(BlockingClient, secured, "writer") as writer,
        subprocess.Popen(command, stdout=subprocess.PIPE) as watch,
    ):
        try:
            assert json.loads(watch.stdout.readline())["reset"]
            terms = {"if": [], "then": [["set", "w/last", "E1"]]}
            writer.write(["reserve", {"seat": "E1", "email": EMAIL}, terms])
            assert json.loads(watch.stdout.readline())["set"] == {"w/last": "E1"}
        finally:
            watch.terminate()


def mail(tickets, c):
    with c.queue("mail").get(timeout=60) as job:
        tickets.using(finishing=job).mailed(job.value[0])
    return job.value[0]


def test_a_restore_brings_back_timers_and_jobs_and_ends_all_leases(tmp_path):
    with (
        running(tmp_path) as cluster,
        connect(BlockingClient, cluster) as client,
        connect(BlockingCoordination, cluster) as c,
    ):
        tickets, path = RemoteTickets(client), str(tmp_path / "backup")
        tickets.pay(paid := tickets.reserve("A1", EMAIL))
        hold, pending = c.lock("import").acquire(), tickets.reserve("A2", EMAIL, 3)
        client.backup(path)
        assert [mail(tickets, c), mail(tickets, c)] == [paid, pending]
        client.restore(path, replace=True)
        with (
            connect(BlockingClient, cluster) as client,
            connect(BlockingCoordination, cluster) as c,
        ):
            tickets = RemoteTickets(client)
            with pytest.raises(LeaseLost):
                tickets.using(holding=hold).reserve("A3", EMAIL)
            assert [mail(tickets, c), mail(tickets, c)] == [paid, pending]
            assert tickets.history(paid) == ("reserved", "paid", "mailed")
            assert tickets.history(pending) == ("reserved", "expired", "mailed")
            assert c.lock("import").acquire(60).token > hold.token


def test_a_new_node_gets_timers_jobs_and_locks_from_a_snapshot(tmp_path):
    with (
        running(tmp_path, trailing_bytes=0) as cluster,
        connect(BlockingClient, cluster) as client,
        BlockingCoordination(cluster.addresses, lease_seconds=600, timeout_seconds=60) as c,
    ):
        tickets, new = RemoteTickets(client), newcomer(cluster, "node2")
        hold, pending = c.lock("import").acquire(), tickets.reserve("A1", EMAIL)
        tickets.pay(paid := tickets.reserve("A2", EMAIL))
        index = client.take_snapshot("node1")
        new.start()
        client.add(Member("node2", "", new.place.peers, new.address))
        assert client.status("node1")["snapshot_sent_bytes"]
        assert until(lambda: client.status(new.address)["snapshot_index"] == index)
        client.transfer_leadership("node2", 60)
        assert client.status(new.address)["timer_count"] == 1
        tickets.using(holding=hold).pay(pending)
        expired = tickets.reserve("A3", EMAIL, 0.1)
        assert [mail(tickets, c) for _ in range(3)] == [paid, pending, expired]


@pytest.mark.parametrize("how", ["open_session", "session", "resumed"])
def test_a_call_takes_one_number_of_a_saved_session(how, tmp_path):
    with running(tmp_path) as cluster, connect(BlockingClient, cluster) as client:
        order = RemoteTickets(client).reserve("A1", EMAIL)
        saved = client.open_session() if how == "open_session" else client.session
        with BlockingClient(cluster.addresses, session=saved) as resumed:
            caller = resumed if how == "resumed" else client
            RemoteTickets(caller).pay(order)
            assert caller.session.next_sequence == saved.next_sequence + 1
