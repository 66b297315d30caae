"""The recorded classes of a release reach a migration that runs on a backup of its data.

`python -m tests.compat.test_exact_types` has written `exact-types-1.backup`. Never write it again.
"""

from pathlib import Path

from raft.testing import InProcessCluster
from tests.compat.test_durable_3 import proxy_of
from tests.objects.durable.releases import module_of
from tests.objects.durable.test_migrations import migrating

BACKUP = Path(__file__).with_name("exact-types-1.backup")
FIRST = """
class Rank(enum.IntEnum):
    LOW = 1
class Name(NamedTuple):
    first: str
@dataclass
class Row:
    name: Name
    rank: Rank
    tags: tuple[str, ...]
class App(Durable):
    rows: Table[int, Row]
    @command
    def ring(self, amount: Decimal) -> None: ...
"""
SECOND = (
    FIRST.replace("IntEnum", "Enum")
    .replace("class Name(NamedTuple)", "@dataclass\nclass Name")
    .replace("tuple[str, ...]", "list[str]")
    .replace("Decimal", "str")
)
MIGRATION = """[(_, row)] = self.former('rows'); SEEN.append(([*row.name], row.rank + 1, row.tags))
        convert_timers(self.ring, lambda given: SEEN.append(given['amount'] * 2) or {})"""


def make():
    with InProcessCluster((first := module_of(FIRST)).App, nodes=1) as cluster:
        proxy_of(first, cluster).do("self.rows[1] = Row(Name('Ada'), Rank.LOW, ('a',))")
        proxy_of(first, cluster).do("self.start_timer('t', 86400, self.ring, Decimal(5))")
        cluster.run(cluster.client().backup(str(BACKUP)))


def test_a_migration_gets_the_classes_that_the_backup_has_recorded():
    second = module_of(migrating(SECOND, MIGRATION))
    with InProcessCluster(second.App, nodes=1) as cluster:
        cluster.run(cluster.client().restore(str(BACKUP)))
        cluster.migrate()
    assert second.SEEN[-2:] == [(["Ada"], 2, ("a",)), 10]


if __name__ == "__main__":
    make()
