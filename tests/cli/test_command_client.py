"""A command writes in a session if the cluster has one to give."""

import pytest

from raft.blocking import BlockingClient, session_writes
from raft.cli.main import run
from raft.errors import OutcomeUnknown
from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def test_a_write_is_retried_in_a_session_and_needs_none(tmp_path, monkeypatch, request):
    cluster = ProcessCluster(tmp_path, 1, settings={"sessions": 1})
    request.addfinalizer(cluster.destroy)
    cluster.start_processes()
    append = ["write", '["append", "list", 1]', "-e", cluster.addresses[0], "-t", "30"]
    errors = [OutcomeUnknown("the leader has failed")]

    async def losing_an_answer(*arguments, write=session_writes.write_batch):
        answer = await write(*arguments)
        if errors:
            raise errors.pop()
        return answer

    monkeypatch.setattr(session_writes, "write_batch", losing_an_answer)
    assert (run(append), errors) == (0, [])
    with BlockingClient(cluster.addresses, timeout_seconds=10) as application:
        # The command has given back the only session.
        application.write(["append", "list", 2])
        assert run(append) == 0
        assert application.read(["get", "list"]) == [1, 2, 1]
