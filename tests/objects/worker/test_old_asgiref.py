"""A worker with Django warns of an asgiref in which nested calls can hang."""

import sys
from types import SimpleNamespace

import pytest

from raft.blocking import BlockingItem
from raft.testing import InProcessCluster
from raft.worker import Worker


@pytest.mark.parametrize(
    ("has_django", "version", "warns"),
    [(True, "3.7.2", True), (True, "3.8.0", False), (True, "3.10", False), (False, "3.7", False)],
)
def test_at_its_start(has_django, version, warns, monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "asgiref", SimpleNamespace(__version__=version))
    monkeypatch.setitem(sys.modules, "django", sys.modules.get("django", SimpleNamespace()))
    if not has_django:
        monkeypatch.delitem(sys.modules, "django")
    worker = Worker()

    @worker.handler("mail")
    def send(job: BlockingItem[str]) -> None: ...

    with InProcessCluster(nodes=1) as cluster:
        service = worker.service(cluster.client())
        service.startService()
        cluster.run(service.stopService())
    assert ("pip install 'asgiref>=3.8'" in caplog.text) == warns
