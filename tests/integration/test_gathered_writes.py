"""The sender of a batch of writes first lets the callers of the batch before it return."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from raft.blocking import BlockingClient, session_writes

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120)]


def test_the_last_caller_to_return_wakes_the_sender(shared, monkeypatch):
    monkeypatch.setattr(session_writes, "GATHER_SECONDS", 20)
    with BlockingClient(shared.addresses, timeout_seconds=60) as client:
        writes, timed_out = client._state.writes, []
        gather = writes._gather

        def noting(sender, seconds):
            end = time.monotonic() + seconds
            gather(sender, 0 if any(timed_out) else seconds)
            timed_out.append(time.monotonic() >= end)

        writes._gather = noting
        client.write(["delete", "gathered"])
        commands = [["append", "gathered", number] for number in range(800)]
        with ThreadPoolExecutor(16) as pool:
            singles = pool.map(client.write, commands[:600])
            list(client.write_many(commands[600:]))
            list(singles)
        assert sorted(client.read(["get", "gathered"])) == list(range(800))
    assert set(timed_out) == {False}
