"""Incidents of a `Durable` class: its migrations, indexes, timers and jobs."""

import re
import shlex
from contextlib import suppress
from pathlib import Path

from raft.blocking import BlockingCoordination
from tests.integration.incidents.scene import FIRST_RELEASE, SHOP, runs, until

REMINDING_RELEASE = f"""{FIRST_RELEASE}
    @command
    def remind(self) -> None: ...
"""
MIGRATING_RELEASE = f"""{FIRST_RELEASE}
    @migration(2)
    def convert(self) -> None:
        convert_rows(self.prices, int)
""".replace("(Durable)", "(Durable, version=2)").replace("str, str]", "str, int]")
DIVIDING_RELEASE = f"""{MIGRATING_RELEASE}
    @migration(3)
    def divide(self) -> None:
        convert_rows(self.prices, lambda price: 1 / price)
""".replace("version=2", "version=3").replace("str, int]", "str, float]")
INDEXING_RELEASE = f"""from raft.objects import Index{FIRST_RELEASE}
    by_price = Index[str, str, str]("prices", lambda _, price: price, unique=True)
"""
LATER = "\nimport time\ntime.time = lambda now=time.time: now() + 660\n"
"""Added to a release, this puts the date of its nodes eleven minutes ahead."""


def coordination_of(scene):
    admin = scene.cluster.credentials("admin")
    return BlockingCoordination(scene.cluster.addresses, tls=admin, timeout_seconds=30)


def upgrade_manually(scene):
    for id in scene.nodes:
        scene.edit(id, "[node]\n", '[node]\nupgrades = "manual"\n')


def store_a_price_that_is_no_number(scene):
    scene.raft("""data set prices water '"free"'""")
    scene.placeholders |= {"TABLE": "prices", "KEY": "water", "VALUE": '"0"'}


@runs("data set", machine=SHOP)
def a_rehearsal_fails(scene):
    store_a_price_that_is_no_number(scene)
    scene.deploy(MIGRATING_RELEASE, "node3")
    scene.problem("rehearsal")
    assert "prices['water']" in scene.nodes["node3"].log
    scene.follow_all("rehearsal")
    until(lambda: "successfully" in scene.raft("status"), lambda: scene.raft("status"))
    scene.deploy(MIGRATING_RELEASE, "node1", "node2")
    scene.is_well()
    assert scene.raft("data get prices water") == "0\n"


@runs("data set", "replay --migrate", "upgrade finalize", machine=SHOP)
def a_migration_fails(scene):
    # First a row is wrong, and upgrades are automatic.
    store_a_price_that_is_no_number(scene)
    scene.deploy(MIGRATING_RELEASE, *scene.nodes)
    commands = scene.remedy("migration")
    assert "prices['water']" in scene.nodes[scene.status()["leader"]].log
    scene.deploy(FIRST_RELEASE, "node3")
    until(lambda: scene.status()["leader"] == "node3", scene.report)
    scene.follow(commands["raft data set"])
    scene.deploy(MIGRATING_RELEASE, "node3")
    scene.follow(commands["raft upgrade finalize"])
    scene.is_well()
    assert scene.raft("data get prices water") == "0\n"

    # Then the code is wrong, and upgrades are manual.
    upgrade_manually(scene)
    scene.deploy(DIVIDING_RELEASE, *scene.nodes)
    scene.raft("upgrade finalize --yes --cluster orders", fails=True)
    commands = scene.remedy("migration")
    corrected = DIVIDING_RELEASE.replace("1 / price", "price / 2")
    (scene.path / "shop.py").write_text(corrected)
    scene.stop(Path(shlex.split(commands["raft replay"])[3]).stem)
    assert "0.5" in scene.follow(commands["raft replay"])
    scene.deploy(corrected, *scene.nodes)
    scene.follow(commands["raft upgrade finalize"])
    assert scene.raft("data get prices first") == "0.5\n"


@runs("upgrade finalize", machine=SHOP)
def a_migration_is_not_finalized(scene):
    upgrade_manually(scene)
    scene.deploy(MIGRATING_RELEASE, *scene.nodes)
    scene.problem("unusable-fields")
    scene.deploy(FIRST_RELEASE, "node3")
    scene.is_over("unusable-fields")
    assert scene.raft("data get prices first") == '"1"\n'
    scene.deploy(MIGRATING_RELEASE, "node3")
    scene.follow_all("unusable-fields")
    assert scene.raft("data get prices first") == "1\n"


@runs("data set", machine=SHOP)
def a_unique_index_finds_duplicates(scene):
    scene.raft("""data set prices second '"1"'""")
    scene.deploy(INDEXING_RELEASE, *scene.nodes)
    command = scene.remedy("index-rows")["raft data set"]
    (key,) = set(re.findall(r"such as prices\['(\w+)'\]", scene.nodes["node1"].log))
    scene.placeholders |= {"TABLE": "prices", "KEY": key, "VALUE": '"2"'}
    scene.follow(command)


@runs(
    *("timers list --failing", "coordination timers", "timers list", "timers cancel"),
    "timers release",
    machine=SHOP,
)
def timers_fail(scene):
    scene.raft("""write '["plan", {"method": "copy", "seconds": 0}]'""")
    commands = scene.remedy("timers")
    assert "KeyError" in scene.follow(commands["raft timers list"])
    scene.follow(commands["raft coordination timers"])
    scene.raft("""data set prices original '"2"'""")
    # This only spares the test the wait for the next retry.
    scene.raft("timers resume copy")
    scene.is_over("timers")

    scene.deploy(REMINDING_RELEASE, *scene.nodes)
    scene.raft("""write '["plan", {"method": "remind", "seconds": 3600}]'""")
    scene.deploy(FIRST_RELEASE, *scene.nodes)
    scene.placeholders["NAME"] = "remind"
    scene.follow_all("orphaned-timers")
    scene.is_over("orphaned-timers")

    scene.raft("backup held.backup --encryption-keys data.keys")
    options = "--replace --hold-timers --encryption-keys data.keys --yes --cluster orders"
    scene.raft(f"restore held.backup {options}")
    scene.follow_all("timers-held")
    scene.is_over("timers-held")


@runs(
    *("coordination failed", "coordination retry --all", "coordination queues", "write"),
    machine=SHOP,
)
def jobs_fail_and_reach_their_limit(scene):
    with coordination_of(scene) as coordination:
        queue = coordination.queue("my mail")
        queue.put("hello", attempts=1)
        with suppress(KeyError), queue.get():
            raise KeyError
    scene.follow_all("jobs")
    scene.is_over("jobs")
    scene.raft("""write '["limits", {"items": 1}]'""")
    scene.follow_all("limit")
    scene.is_over("limit")


@runs("coordination queues", machine=SHOP)
def jobs_wait_for_a_worker(scene):
    with coordination_of(scene) as coordination:
        queue = coordination.queue("mail")
        queue.put("hello")
        scene.deploy(FIRST_RELEASE + LATER, *scene.nodes)
        command = scene.remedy("backlog")["raft coordination queues"]
        assert re.search(r"mail +1 ", scene.follow(command))
        with queue.get() as job:
            assert job.value == "hello"
        assert not re.search(r"mail +1 ", scene.follow(command))
