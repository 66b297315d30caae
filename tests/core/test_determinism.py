"""The same state, events and time give equal Outputs, always."""

from __future__ import annotations

import hashlib
import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from raft.core.events import Propose, Read, TransferLeadership, Unreachable
from tests.core.cluster import TIMEOUT, Cluster, build, configuration

ROOT = Path(__file__).parents[2]
IDS = ["alpha", "beta", "gamma", "delta", "epsilon"]


class Recording(Cluster):
    """A cluster that digests all Outputs."""

    digest = hashlib.sha256()

    def step(self, id, *events):  # type: ignore[no-untyped-def]
        outputs = super().step(id, *events)
        self.digest.update(repr((id, self.now, events, outputs)).encode())
        return outputs


def story(seed: int) -> str:
    """Run a cluster through chance and return the digest of all it did."""
    rng = random.Random(seed)
    members = configuration(IDS[:4], learners=IDS[4:])
    cluster = Recording.of(
        **{id: build(id, seed=seed + i, members=members) for i, id in enumerate(IDS)}
    )
    cluster.digest = hashlib.sha256()
    for request in range(120):
        id = rng.choice(IDS)
        match rng.randrange(8):
            case 0:
                cluster.isolate(id)
            case 1:
                cluster.heal()
            case 2:
                cluster.step(id, TransferLeadership())
            case 3:
                cluster.crash(id)
            case 4:
                cluster.step(id, Unreachable(rng.choice(IDS)))
            case _:
                for leading in cluster.leaders:
                    cluster.step(leading, Propose(request, 1, 100), Read(request))
                cluster.step(id, Read(1000 + request))
        cluster.run(rng.random() * TIMEOUT)
    assert any(node.applied for node in cluster.nodes.values())
    return cluster.digest.hexdigest()


@pytest.mark.slow
def test_the_same_seed_and_events_give_equal_outputs() -> None:
    """E9: chance comes in once, as a seed: two runs are equal to the last Outputs (I23)."""
    assert story(3) == story(3)
    assert story(3) != story(4)


@pytest.mark.slow
def test_the_hash_seed_of_the_process_does_not_matter() -> None:
    """E9: no output depends on the order of a set (I23)."""
    told = {
        subprocess.run(
            [
                sys.executable,
                "-c",
                "from tests.core.test_determinism import story; print(story(3))",
            ],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
            check=True,
            timeout=60,
        ).stdout.strip()
        for hash_seed in ("1", "2")
    }
    assert told == {story(3)}
