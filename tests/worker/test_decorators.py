"""A decorator above `@worker.handler` is not part of the registered function."""

import warnings
from contextlib import closing
from functools import wraps

from raft.blocking import BlockingItem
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


def test_only_a_bypassed_decorator_gives_a_warning():
    with closing(InProcessCluster(nodes=1)) as cluster, warnings.catch_warnings(record=True) as got:
        warnings.simplefilter("always", RuntimeWarning)
        wrong.drain(cluster), right.drain(cluster)
    assert [str(each.message).partition(" above")[0] for each in got] == [
        "jobs bypass the decorators of bypassed()"
    ]
