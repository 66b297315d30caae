"""Reads of threads that share the requests of one `BlockingClient`."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raft import errors
from raft.blocking import BlockingClient, batches, shared_reads
from raft.runtime.clock import elapsed_seconds
from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120)]

ENDLESS = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT count(*) FROM c"


class Held:
    """Keeps the answers of the first requests back, so that further reads share the next one."""

    def __init__(self, client, monkeypatch, first):
        self.client, self.sizes, self.released = client, [], threading.Event()
        self.pool, answered, send = (
            ThreadPoolExecutor(20),
            threading.Semaphore(0),
            batches.read_plainly,
        )

        async def held(channels, channel, payloads, *rest):
            self.sizes.append(len(payloads))
            results = await send(channels, channel, payloads, *rest)
            answered.release()
            self.released.wait(30)
            return results

        client.read(first)
        monkeypatch.setattr(shared_reads, "JOIN_SECONDS", 60)
        monkeypatch.setattr(batches, "read_plainly", held)
        self.first = self.pool.submit(client.read, first)
        assert answered.acquire(timeout=30)

    def together(self, *reads):
        futures = []
        for arguments in reads:
            futures.append(self.pool.submit(self.client.read, *arguments))
            while len(self.client._state.reads[""]._queue) < len(futures):
                self.released.wait(0.001)
        self.released.set()
        return futures


@pytest.fixture
def client(shared):
    with BlockingClient(shared.addresses, timeout_seconds=30) as found:
        yield found


def test_a_read_joins_only_a_request_that_is_not_sent_and_has_its_own_outcome(client, monkeypatch):
    client.write(["set", "shared", "old"])
    held = Held(client, monkeypatch, ["get", "shared"])
    client.write(["set", "shared", "new"])
    good, bad, other = held.together([["get", "shared"]], [["nonsense"]], [["get", "no such key"]])
    assert (held.first.result(), good.result(), other.result()) == ("old", "new", None)
    assert isinstance(bad.exception(), errors.CommandError)
    assert held.sizes == [1, 3]


def test_each_caller_wakes_the_next_also_past_one_that_has_left(client, monkeypatch):
    monkeypatch.setattr(shared_reads, "POLL_SECONDS", 600)
    held, query = Held(client, monkeypatch, ["count"]), ["get", "no such key"]
    first = held.pool.submit(client.read, query, 100)
    with pytest.raises(errors.Timeout):
        client.read(query, 0.2)
    others = held.together(*[[query, 100]] * 8)
    assert [each.result(30) for each in (first, *others)] == [None] * 9


def test_the_next_read_takes_the_place_of_a_first_one_that_times_out(client, monkeypatch):
    monkeypatch.setattr(shared_reads, "POLL_SECONDS", 600)
    send, reads = batches.read_plainly, client._state.reads[""]
    held, query = Held(client, monkeypatch, ["count"]), ["get", "no such key"]
    monkeypatch.setattr(batches, "read_plainly", send)
    reads._busy_until = elapsed_seconds() + 1
    first = held.pool.submit(client.read, query, 0.3)
    while not (reads._queue or first.done()):
        held.released.wait(0.001)
    assert client.read(query, 20) is None
    assert not held.first.done()
    held.released.set()


@pytest.mark.parametrize("most", [3, 256])
def test_no_thread_depends_on_polling(client, monkeypatch, most):
    monkeypatch.setattr(shared_reads, "POLL_SECONDS", 600)
    monkeypatch.setattr(shared_reads, "MOST_QUERIES", most)
    with ThreadPoolExecutor(16) as pool:
        for _ in range(20):
            found = pool.map(client.read, [["get", "no such key"]] * 40, timeout=20)
            assert list(found) == [None] * 40


def test_a_read_keeps_its_own_timeout_while_it_waits(client, monkeypatch):
    held = Held(client, monkeypatch, ["count"])
    with pytest.raises(errors.Timeout):
        client.read(["count"], 0.05)
    held.released.set()
    assert held.first.result() == client.read(["count"])


@pytest.mark.parametrize("error", [errors.NotAppended("lost"), KeyboardInterrupt()])
def test_the_reads_of_a_request_that_fails_are_repeated_alone(client, monkeypatch, error):
    held = Held(client, monkeypatch, ["get", "no such key"])

    def failing(*_):
        raise error

    monkeypatch.setattr(batches, "read_plainly", failing)
    sender, *others = held.together(*[[["get", "no such key"]]] * 4)
    assert [each.result() for each in others] == [None] * 3
    assert sender.exception() is (error if isinstance(error, KeyboardInterrupt) else None)


def test_a_node_that_lets_a_read_time_out_is_not_asked_first_again(client, monkeypatch):
    query, channels, kept = ["get", "no such key"], client._state.channels, []
    client.read(query)
    alone = batches.read

    def timing_out(_channels, _channel, _payloads, _consistency, seconds):
        used = seconds * (1 if kept else 0.96)
        monkeypatch.setattr(shared_reads, "elapsed_seconds", lambda: elapsed_seconds() + used)
        raise errors.Timeout(False)

    monkeypatch.setattr(batches, "read_plainly", timing_out)
    monkeypatch.setattr(batches, "read", lambda *it: kept.append(channels.kept) or alone(*it))
    assert client.read(query) is None
    assert kept == [None]
    monkeypatch.setattr(shared_reads, "elapsed_seconds", elapsed_seconds)
    with pytest.raises(errors.Timeout, match="did not answer"):
        client.read(query)


def test_a_long_query_does_not_delay_the_reads_that_share_its_request(tmp_path, monkeypatch):
    cluster = ProcessCluster(tmp_path, size=1, machine="sqlite")
    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses, timeout_seconds=30) as client:
            held = Held(client, monkeypatch, ["query", "SELECT 1"])
            long, quick = held.together([["query", ENDLESS]], [["query", "SELECT 1"]])
            assert quick.result(20) == held.first.result()
            assert not long.done()
            assert held.sizes == [1, 2]
    finally:
        cluster.destroy()
