"""What the tests of machines share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.sqlite.sqlite_node import Node


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path / "db")
    yield node
    node.replica.close()


@pytest.fixture
def patient_queries(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let no query end for lack of time: a busy host must not hide the other bounds."""
    monkeypatch.setattr("raft.sqlite.machine.QUERY_SECONDS", 60.0)
