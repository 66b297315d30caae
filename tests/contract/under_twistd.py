"""Lets the nodes of a simulated cluster try a new state on disk, as `twistd raft` does."""

from __future__ import annotations

from functools import cache

import pytest

from raft.node.components import Components
from raft.node.integrity import machine_check

# One child process for each class is enough.
_mistake_in_child = cache(machine_check.mistake_in_child)


@pytest.fixture
def as_under_twistd(monkeypatch):
    monkeypatch.setattr(Components, "owns_process", True)
    monkeypatch.setattr(machine_check, "mistake_in_child", _mistake_in_child)
