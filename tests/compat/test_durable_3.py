"""A backup of a `Durable` class in machine version 3 opens whole.

`python -m tests.compat.test_durable_3` has written `durable-3.backup`. Never write it again.
"""

from pathlib import Path
from random import Random

import pytest

from raft.errors import BadConfiguration
from raft.objects import BlockingProxy
from raft.testing import InProcessCluster
from tests.objects.durable.releases import module_of

BACKUP = Path(__file__).with_name("durable-3.backup")
FIRST = """
from raft.objects import Index, start_pass
@dataclass
class Row:
    name: str
    # plan
class App(Durable):
    rows: Table[int, Row]
    parents: Table[int, int | None]
    by_parent = Index[int, int, int | None]("parents", lambda _, it: it, references="parents")
    fee: int = 5
    @command
    def erase(self, key: int) -> None: del self.parents[key]
    @command
    def save(self, row: Row) -> None: self.rows[1] = row
    @command
    def save_later(self, row: Row) -> None: self.start_timer("save", 7200, self.save, row)
"""
SECOND = (
    FIRST.replace("# plan", "plan: str = 'free'").replace("(Durable)", "(Durable, version=2)")
    + "    @migration(2)\n    def add_row(self): self.rows[1] = Row('a', 'gold')\n"
)


def release(source):
    """Return a module whose source can be read, which shows the constant defaults."""
    module = module_of(source, keeps_source=True)
    module.__file__ = module.__name__
    return module


def proxy_of(module, cluster):
    return type("Remote", (BlockingProxy, module.App), {})(cluster)


def skip_count(cluster):
    return cluster.nodes["n1"].replica.machine.store["_raft_pass_skips"].count


def make():
    first, second = release(FIRST), release(SECOND)
    order = Random(1).sample(range(200), 200)
    with InProcessCluster(first.App, nodes=1) as cluster:
        proxy_of(first, cluster).do(f"self.parents.update(zip({order}, {[None, *order]}))")
        cluster.deploy(second.App)
        cluster.migrate()
        proxy_of(first, cluster).save_later(first.Row("b"))
        (queue := cluster.blocking_coordination().queue("mail")).put(1, attempts=1)
        with pytest.raises(OSError, match="down"), queue.get():
            raise OSError("down")
        proxy_of(second, cluster).do("start_pass('erase', self.parents, self.erase)")
        cluster.until(lambda: 0 < skip_count(cluster) < 190)
        cluster.run(cluster.client().backup(str(BACKUP)))


def test_its_pass_timer_job_migration_and_default_are_kept():
    with InProcessCluster((second := release(SECOND)).App, nodes=1) as cluster:
        cluster.run(cluster.client().restore(str(BACKUP)))
        assert skip_count(cluster)
        cluster.advance(7300)
        proxy_of(second, cluster).see("len(self.parents), self.rows[1]")
        assert second.SEEN.pop() == (0, second.Row("b", "gold"))
        ((*_, error),) = cluster.run(cluster.client().read(["failed", "mail", 9, 0, True]))
        assert error == "OSError: down"
        for old, new, text in ("add_row", "other", "from add_row"), ("= 5", "= 6", "constant FEE"):
            with pytest.raises(BadConfiguration, match=text):
                cluster.deploy(release(SECOND.replace(old, new)).App)


if __name__ == "__main__":
    make()
