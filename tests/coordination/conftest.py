from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from raft.testing import InProcessCluster
from tests.simulators.whole.entropy import Entropy


@pytest.fixture
def seeded() -> Iterator[None]:
    """Let nodes and places draw the same numbers in each run."""
    with Entropy(random.Random(0)).installed():
        yield


@pytest.fixture
def cluster(seeded: None) -> Iterator[InProcessCluster]:
    with InProcessCluster() as made:
        yield made
