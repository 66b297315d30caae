"""Changes of single members from outside: computed from what the leader says, and compared."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from raft.client import RaftClient
from raft.client.cluster_requests import ClusterRequests
from raft.errors import ConfigurationInProgress, NotApplied, NotFound, RaftError

ADDRESSES = {"peer_address": "tcp:127.0.0.1:1", "client_address": "tcp:127.0.0.1:2"}


class Cluster(ClusterRequests):
    """Stands in for the network: tells a status, keeps what it is asked, refuses in turn."""

    __setattr__ = object.__setattr__

    def __init__(self, *refusals: RaftError, **status: Any) -> None:
        self.refusals = list(refusals)
        self.asked: list[tuple[Any, ...]] = []
        self.looks: list[str | None] = []
        rows = [{"id": id, "voter": True, "incarnation": f"i-{id}", **ADDRESSES} for id in "abc"]
        self.told: dict[str, Any] = {"configuration_index": 7, "members": rows, **status}
        self.moves = True
        self.client = RaftClient("127.0.0.1:1", reactor=Clock())
        self.client._cluster = self

    async def leader_status(self, remaining):
        self.looks.append("the leader")
        return dict(self.told)

    async def set_configuration(self, remaining, members, replace, expected_index, force=False):
        self.asked.append(([member.id for member in members], replace, expected_index, force))
        if self.refusals:
            self.told["configuration_index"] += self.moves
            raise self.refusals.pop(0)

    def __getattr__(self, name):
        return getattr(self.client, name)


def ended(deferred: Deferred[None]) -> BaseException | None:
    """Return how a Deferred that has fired ended."""
    found: list[Any] = []
    deferred.addBoth(found.append)
    (result,) = found
    return result.value if result is not None else None


def test_a_member_is_removed_from_what_the_leader_said_and_nothing_else() -> None:
    """M4: the whole of the members, compared with the configuration they were computed from."""
    cluster = Cluster()
    assert ended(cluster.remove("b")) is None
    assert cluster.asked == [(["a", "c"], True, 7, False)]
    assert cluster.looks == ["the leader"]


def test_where_incarnations_were_pinned_meanwhile_it_looks_again() -> None:
    """M4: the configuration moved, and nobody's change is under way."""
    cluster = Cluster(ConfigurationInProgress(), ConfigurationInProgress())
    assert ended(cluster.remove("b")) is None
    assert [asked[2] for asked in cluster.asked] == [7, 8, 9]


@pytest.mark.parametrize("under_way", [{"target": ["d"]}, {"joint": True}])
def test_a_change_that_is_under_way_is_not_contended_with(under_way: dict[str, Any]) -> None:
    """M2."""
    cluster = Cluster(*[ConfigurationInProgress()] * 3, **under_way)
    assert isinstance(ended(cluster.remove("b")), ConfigurationInProgress)
    assert len(cluster.asked) == 1


def test_a_refusal_of_the_same_configuration_again_is_final() -> None:
    """M2: where nothing moves, to ask for ever would not help."""
    cluster = Cluster(*[ConfigurationInProgress()] * 9)
    cluster.moves = False
    assert isinstance(ended(cluster.remove("b")), ConfigurationInProgress)
    assert len(cluster.asked) == 2


def test_what_cannot_be_is_not_asked_for() -> None:
    cluster = Cluster()
    assert isinstance(ended(cluster.remove("x")), NotFound)
    assert isinstance(ended(cluster.promote("x")), NotFound)
    empty = Cluster(configuration_index=0)
    assert isinstance(ended(empty.remove("a")), NotApplied)
    assert cluster.asked == empty.asked == []


def test_who_is_added_is_added_to_what_the_leader_said() -> None:
    """M4, M8, sc-K1: a newcomer that gets the order itself must not found a cluster with it."""
    cluster = Cluster()
    assert ended(cluster.add({"id": "d", **ADDRESSES})) is None
    assert cluster.asked == [(["a", "b", "c", "d"], True, 7, False)]
    empty = Cluster(configuration_index=0)
    assert isinstance(ended(empty.add({"id": "d", **ADDRESSES})), NotApplied)
    assert empty.asked == []
