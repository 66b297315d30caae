"""A restore changes the state of all nodes or of none, also if `restore` raises."""

import json

import pytest
from zope.interface import implementer

from raft import IStateMachine
from raft.errors import BadBackup, RaftError
from raft.node import service
from tests.node.deployment import Deployment, roll_out


@implementer(IStateMachine)
class Total:
    total = 0

    def apply(self, command, context):
        self.total += command

    def query(self, query):
        return self.total

    def snapshot(self):
        return [json.dumps(self.total).encode()]

    def restore(self, chunks):
        self.total = json.loads(b"".join(chunks))


class Unreadable(Total):
    def restore(self, chunks):
        "".join(chunks)


def test_a_restore_waits_for_the_end_of_a_deploy(tmp_path, monkeypatch):
    class Later(Total): ...

    monkeypatch.setattr(service, "release_digest", lambda kind: kind.__name__)
    with Deployment(Total) as cluster:
        cluster.write(10)
        cluster.run(cluster.caller.backup(file := str(tmp_path / "backup")))
        cluster.write(5)
        cluster.install("n1", Later)
        cluster.advance(5)
        with pytest.raises(BadBackup, match="finish the deploy"):
            cluster.run(cluster.caller.restore(file, replace=True))
        assert cluster.run(cluster.caller.read(None)) == 15
        roll_out(cluster, Later)
        cluster.advance(5)
        cluster.run(cluster.caller.restore(file, replace=True))
        assert cluster.run(cluster.caller.read(None)) == 10


def test_a_restore_that_cannot_read_its_own_snapshot_is_named(tmp_path, logged_errors):
    with Deployment(Unreadable) as cluster:
        cluster.write(10)
        cluster.run(cluster.caller.backup(file := str(tmp_path / "backup")))
        with pytest.raises(RaftError):
            cluster.run(cluster.caller.restore(file, replace=True, timeout=5))
        assert "also on its own snapshot: TypeError" in str(cluster.failures())
    logged_errors.flush()
