"""A client stays with its cluster, and goes on with the one that a survivor became."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import succeed

from raft.client import pinning
from raft.errors import PeerRefused
from raft.transport.handshake import Handshake


@pytest.fixture
def meet(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return what tells whether a client stays with a node; `moved` is where it went on."""
    moved: list[str] = []
    dial = pinning.OneCluster(None, "", moved.append)

    def met(cluster_id: str, recovered_at: int = 0) -> bool:
        handshake = Handshake(1, cluster_id, "n", "i", recovered_at=recovered_at)
        connection = SimpleNamespace(handshake=handshake, close=lambda: None)
        monkeypatch.setattr(pinning, "dial", lambda *_: succeed(connection))
        told: list[Any] = []
        dial("tcp:127.0.0.1:1", 1.0).addBoth(told.append)
        return told == [connection] or told[0].trap(PeerRefused) is None

    met.moved = moved  # type: ignore[attr-defined]
    return met


def test_a_client_never_goes_back_to_a_cluster_that_was_left_behind(meet: Any) -> None:
    """sc-M15: its servers may start again, and would acknowledge what is lost."""
    assert meet("")
    assert meet("c")
    assert meet("c+1", 100)
    assert not meet("c")
    assert meet("c+1", 100)
    # A second recovery, by another survivor.
    assert meet("c+2", 200)
    assert not meet("c+1", 100)
    assert meet("")
    assert meet.moved == ["c+1", "c+2"]


def test_a_client_refuses_another_cluster(meet: Any) -> None:
    assert meet("c")
    assert not meet("d")
    assert not meet("d+1", 100)
    assert meet("c")
    assert not meet.moved
