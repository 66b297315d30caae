"""`BlockingClient.write_many` encodes a chunk while the nodes work on the one before."""

import itertools
import time

import pytest

from raft.batching import pipeline
from raft.blocking import BlockingClient, session_writes
from raft.blocking.channel import Channel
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
    assert stopped.value.unknown == ()
    assert stopped.value.not_applied == tuple(range(15, 25))


def test_the_commands_in_flight_precede_later_writes_when_the_loop_is_left(client):
    writes = client.write_many(appends(client, bool))
    assert len(list(itertools.islice(writes, 6))) == 6
    client.write(["append", "posted", "later"])
    assert client.read(["get", "posted"]) == [*range(writes.taken), "later"]


def test_a_taken_chunk_that_cannot_be_posted_is_written_when_the_loop_is_left(client):
    commands = (["append", "posted", number] for number in range(18))
    writes = client.write_many(commands)
    assert len(list(itertools.islice(writes, 6))) == 6
    list(client.write_many(commands))
    assert client.read(["get", "posted"]) == list(range(18))


def test_closing_after_the_loop_is_left_repeats_a_chunk_that_was_lost(client, shared, monkeypatch):
    post = Channel.post

    def lose(channel, body):
        channel.close()
        return post(channel, body)

    writes = client.write_many(appends(client, lambda: monkeypatch.setattr(Channel, "post", lose)))
    assert len(list(itertools.islice(writes, 6))) == 6
    client.close()
    with BlockingClient(shared.addresses, timeout_seconds=100) as other:
        assert other.read(["get", "posted"]) == list(range(writes.taken))
