"""A decorator above `@worker.handler` is not part of the registered function."""

import sys
from contextlib import closing, nullcontext
from functools import wraps
from types import ModuleType

import pytest

from raft.blocking import BlockingItem
from raft.errors import BadConfiguration
from raft.testing import InProcessCluster
from raft.worker import Worker

wrong, right = Worker(), Worker()


def atomic(function):
    return wraps(function)(lambda job: function(job))


@atomic
@wrong.handler("q")
def bypassed(job: BlockingItem[int]) -> None: ...


@right.handler("q")
@atomic
def wrapped(job: BlockingItem[int]) -> None: ...


def plain(job: BlockingItem[int]) -> None: ...


right.handler("other")(atomic(plain))


def test_only_a_bypassed_decorator_stops_the_worker():
    with closing(InProcessCluster(nodes=1)) as cluster:
        assert right.drain(cluster) == 0
        with pytest.raises(BadConfiguration, match=r"bypass the decorators of bypassed\(\)"):
            wrong.drain(cluster)


@pytest.mark.parametrize(
    ("source", "is_refused"),
    [
        ("@worker.handler('a')\n{0}\n@Worker().handler('b')\n{0}", False),
        ("for each in worker, Worker():\n  @each.handler('a')\n  {0}", False),
        ("@lambda it: worker.handler('a')(it) and print\n{0}", False),
        ("@lambda it: worker.handler('a')(it) and None\n{0}", False),
        ("@lambda it: lambda job: it(job)\n@worker.handler('a')\n{0}", True),
        ("@atomic\n@lambda it: worker.handler('a')(it)\n{0}", True),
    ],
)
def test_another_use_of_a_handlers_name_is_no_decorator(source, is_refused, monkeypatch):
    monkeypatch.setitem(sys.modules, "jobs", module := ModuleType("jobs"))
    vars(module).update(worker=Worker(), Worker=Worker, atomic=atomic, Item=BlockingItem)
    exec(source.format("def work(job: Item[int]): ..."), vars(module))
    expected = pytest.raises(BadConfiguration, match="bypass") if is_refused else nullcontext()
    with closing(InProcessCluster(nodes=1)) as cluster, expected:
        assert module.worker.drain(cluster) == 0
