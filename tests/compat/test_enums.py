"""The history of enums in a backup protects its jobs, and a backup without a history opens.

`make` has written `enums-1.backup`, and with txraft 0.12 `enums-0.backup`, and
`make_restored` has written `enums-restored.backup`. Never write them again.
"""

import enum
from contextlib import nullcontext
from pathlib import Path

import pytest

from raft.errors import BadConfiguration, RaftError
from raft.objects.release.describing import describe, served_from
from raft.objects.release.description import read
from raft.testing import InProcessCluster
from tests.compat import plain_jobs_class
from tests.objects.loading import load

SOURCE = """
class Rank(enum.IntEnum): LOW = 1; HIGH = 2
class Tone(enum.IntEnum): SOFT = 1; LOUD = 2
class Order(enum.IntEnum): UP = 1; DOWN = 2
@frozen
class Page:
    rank: Rank
    tone: Tone
class App(Durable):
    ranks: Table[int, Rank]
    @command
    def fill(self) -> None:
        self.ranks[1] = Rank.HIGH
        self.enqueue("pages", Page(Rank.HIGH, Tone.LOUD))
    @query
    def names(self, order: Order) -> list[str]:
        return [each.name for each in self.ranks.values()]
"""
MIGRATION = """
    @migration(2)
    def convert(self) -> None:
        convert_rows(self.ranks, lambda rank: Rank[rank.name])
"""


def make(path):
    with InProcessCluster(load(SOURCE).App, nodes=1) as cluster:
        cluster.run(cluster.client().write(["fill"]))
        cluster.run(cluster.client().backup(path))


def make_restored(path):
    """Save a state that was restored, and whose migration is still due."""
    with InProcessCluster(migrating("", ""), nodes=1, upgrades="manual") as cluster:
        restore(cluster, 1)
        cluster.run(cluster.client().backup(path))


def restore(cluster, number):
    cluster.run(cluster.client().restore(str(Path(__file__).with_name(f"enums-{number}.backup"))))
    cluster.advance(1)


def migrating(old, new):
    source = SOURCE.replace(old, new).replace("(Durable)", "(Durable, version=2)")
    return load(source + MIGRATION).App


@pytest.mark.parametrize(
    ("number", "old", "new"),
    [(1, "LOUD = 2", "MID = 2; LOUD = 3"), (0, "HIGH = 2", "MID = 2; HIGH = 3")],
)
def test_a_backup_whose_job_would_be_misread_is_refused(number, old, new):
    refused = pytest.raises(RaftError, match="MID has the value 2")
    with InProcessCluster(migrating(old, new), nodes=1) as cluster, refused:
        restore(cluster, number)


@pytest.mark.parametrize("number", [0, 1, "restored"])
def test_a_backup_opens_and_has_a_history_afterwards(number):
    with InProcessCluster(load(SOURCE).App, nodes=1) as cluster:
        restore(cluster, number)
        assert cluster.run(cluster.client().read(["names", {"order": 1}])) == ["HIGH"]
        for edit in ("SOFT = 1; LOUD = 2", "SOFT = 2; LOUD = 1"), ("DOWN = 2", "ANY = 2"):
            with pytest.raises(BadConfiguration, match="explicit values"):
                cluster.deploy(migrating(*edit))


@pytest.mark.parametrize("is_renumbered", [False, True])
def test_the_history_of_a_job_that_is_not_a_record_is_read(monkeypatch, is_renumbered):
    if is_renumbered:
        rank = enum.IntEnum("Rank", "LOW MID HIGH", module=plain_jobs_class.__name__)
        monkeypatch.setattr(plain_jobs_class, "Rank", rank)
    app = load("class Pager(Durable):\n    @command\n    def other(self) -> None: ...").Pager
    refusal = pytest.raises(RaftError, match="MID has the value 2")
    with InProcessCluster(app, nodes=1) as cluster, refusal if is_renumbered else nullcontext():
        restore(cluster, 2)


def test_the_enums_of_a_description_are_read_and_written_with_the_same_bytes():
    stored = Path(__file__).with_name("release-3-enums.json").read_bytes()
    assert read(stored).enums
    assert describe(served_from(plain_jobs_class.Pager())).text().encode() == stored
