"""A decorator above `@worker.handler` is not part of the registered function."""

from contextlib import closing
from functools import wraps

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
