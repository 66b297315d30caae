"""What the tests of a replica share."""

from __future__ import annotations

import pytest

from raft.replica import Replica


@pytest.fixture(autouse=True)
def _still_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give a replica without a clock one that stands: a busy host must end no slice."""
    monkeypatch.setitem(Replica.__init__.__kwdefaults__, "clock", lambda: 0.0)
