"""`BlockingClient.write_many` encodes a chunk while the nodes work on the one before."""

import itertools
import time

import pytest

from raft.batching import pipeline
from raft.blocking import BlockingClient, session_writes
from raft.errors import BulkWriteStopped

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120)]


@pytest.fixture
def client(shared, monkeypatch):
    """Chunks have 1, 4 and then 10 commands, and those of 10 are posted."""
    monkeypatch.setattr(session_writes, "POSTED_WRITES", 10)
    monkeypatch.setattr(pipeline, "FLIGHT_COMMANDS", 20)
    monkeypatch.setattr(pipeline, "TAKING_SECONDS", 60)
    with BlockingClient(shared.addresses, timeout_seconds=100) as found:
        found.write(["delete", "posted"])
        yield found


def appends(client, action):
    for number in range(45):
        if number == 20:
            assert client._state.writes._batch.posted
            action()
        yield ["append", "posted", number]


def test_a_chunk_is_applied_while_the_next_is_taken(client):
    def wait():
        deadline = time.monotonic() + 30
        while len(client.read(["get", "posted"])) < 15:
            assert time.monotonic() < deadline
        client.read(["count"])
        assert not client._state.channels.kept._pending

    assert len(list(client.write_many(appends(client, wait)))) == 45
    assert client.read(["get", "posted"]) == list(range(45))


def test_the_iterable_may_write_with_the_same_client(client):
    list(client.write_many(appends(client, lambda: client.write(["append", "posted", "own"]))))
    assert client.read(["get", "posted"]) == [*range(15), "own", *range(15, 45)]


def test_a_posted_chunk_whose_connection_is_lost_is_applied_once(client):
    list(client.write_many(appends(client, lambda: client._state.channels.kept.close())))
    assert client.read(["get", "posted"]) == list(range(45))


def test_a_closed_client_tells_the_sent_commands_from_those_that_were_only_taken(client):
    with pytest.raises(BulkWriteStopped) as stopped:
        list(client.write_many(appends(client, client.close)))
    assert stopped.value.unknown == tuple(range(5, 15))
    assert stopped.value.not_applied == tuple(range(15, 25))


def test_all_taken_commands_are_applied_when_the_loop_is_left(client):
    writes = client.write_many(appends(client, bool))
    assert len(list(itertools.islice(writes, 6))) == 6
    assert client._state.writes._batch is None
    assert client.read(["get", "posted"]) == list(range(writes.taken))
