"""`Turn` handles every field of `Outputs`, so a new one cannot be dropped without notice."""

import attrs
import pytest

from raft.core import outputs as out
from raft.core.server import Server
from tests.node.world import cluster, leader_of

READ_FROM_THE_SERVER = {"apply_end", "commit_index"}
"""These repeat attributes of `Server`, where `Applying` reads them."""


class Watched:
    def __init__(self, outputs, read):
        self._outputs, self._read = outputs, read

    def __getattr__(self, name):
        self._read.add(name)
        return getattr(self._outputs, name)


def fields_read(monkeypatch, method):
    read, step = set(), getattr(Server, method)

    def watched(*given):
        outputs = step(*given)
        return outputs and Watched(outputs, read)

    monkeypatch.setattr(Server, method, watched)
    world, wire, _ = cluster()
    leader_of(wire).write(["set", "k", 1])
    world.run(1.0)
    return read


@pytest.mark.parametrize("method", ["step", "fast_step"])
def test_a_turn_reads_every_field(monkeypatch, method):
    fields = set(attrs.fields_dict(out.Outputs))
    assert fields - fields_read(monkeypatch, method) == READ_FROM_THE_SERVER
