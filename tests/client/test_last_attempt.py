"""A last attempt that runs out of time does not hide why the earlier ones failed."""

from __future__ import annotations

import random
from unittest.mock import AsyncMock, Mock

import pytest

from raft.client.search import NodeSearch
from raft.errors import NotAppended, Timeout


def test_the_timeout_names_the_earlier_cause():
    link = Mock(relays=False, address="127.0.0.1:1")
    links = Mock(kept=None, reach=AsyncMock(return_value=link), sleep=AsyncMock())
    search = NodeSearch(links, ["127.0.0.1:1", "127.0.0.1:2"], random.Random(1), 1.0)
    attempts, left = [(0.01, "it is held"), (0.0, "it did not answer")], [1.0]

    async def step(link, seconds):
        left[0], text = attempts.pop(0)
        raise NotAppended(text)

    with pytest.raises(Timeout, match="t is held"):
        search.order(step, lambda: left[0]).send(None)
    assert not attempts
