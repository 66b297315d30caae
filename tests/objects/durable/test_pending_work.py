"""The records in timers and jobs outlast the time and the release in which they were stored."""

import sys

import pytest

from raft.errors import BadConfiguration, RaftError
from raft.objects.durable.queues.job_values import JobType, plain_job
from raft.testing import InProcessCluster
from tests.node.deployment import Deployment
from tests.objects.durable.releases import Release, module_of, with_keywords

SOURCE = """
NOW = [0]
@dataclass
class Reminder:
    due: int
    note: str = ""
    def __post_init__(self):
        assert self.due > NOW[0]
class App(Durable):
    sent: list[int] = []
    @command
    def send(self, reminder: Reminder) -> None:
        self.sent.append(reminder.due)
"""
WITHOUT_NOTE = SOURCE.replace('note: str = ""', "")
WITH_COUNT = SOURCE.replace("note:", "count: int = 0\n    note:")


def sent_by(source, now=0):
    first = Release(SOURCE).do("self.start_timer('a', 0, self.send, Reminder(5, 'call'))")
    (release := first.then(source)).module.NOW[0] = now
    release.machine.apply(["tick", 1e9], release.context)
    release.write(["$timer", "a"])
    return release.see("self.sent")


@pytest.mark.parametrize("source", [SOURCE, WITH_COUNT], ids=["same", "added"])
def test_a_timer_runs_although_a_validator_wants_its_date_to_be_in_the_future(source):
    assert sent_by(source, now=5) == [5]


def test_a_new_converter_does_not_change_the_argument_of_a_pending_timer():
    assert sent_by(SOURCE.replace("assert self.due > NOW[0]", "self.due += 1")) == [5]


def test_a_timer_drops_a_field_of_its_argument_only_if_that_is_retired():
    assert sent_by(WITHOUT_NOTE) == []
    assert sent_by(with_keywords(WITHOUT_NOTE, retired=["Reminder.note"])) == [5]


def test_a_renamed_field_of_a_job_does_not_get_its_default():
    job = plain_job(module_of(SOURCE).Reminder(5, "call"))[0]
    for source in WITHOUT_NOTE, WITH_COUNT:
        assert JobType(module_of(source).Reminder).typed(job).due == 5
    with pytest.raises(ValueError, match="it has note and lacks text"):
        JobType(module_of(SOURCE.replace("note:", "text:")).Reminder).typed(job)


def test_renamed_applies_to_waiting_jobs_in_a_deploy_and_in_a_rollback():
    source = with_keywords(SOURCE.replace("note:", "text:"), renamed={"Reminder.text": "note"})
    old, new = module_of(SOURCE).Reminder, module_of(source).Reminder
    assert JobType(new | None).typed(plain_job(old(5, "call"))[0]) == new(5, "call")
    assert JobType(old).typed(plain_job(new(5, "call"))[0]) == old(5, "call")


TIMED = """
class App(Durable):
    sent: list[int] = []
    @command
    def start(self) -> None:
        self.start_timer("a", 3600, self.send, 5)
    @command
    def send(self, number: int) -> None:
        self.sent.append(number)
"""
RENAMED = TIMED.replace("send", "mail")


@pytest.fixture
def cluster():
    found = InProcessCluster(module_of(TIMED).App)
    found.run(found.client().write(["start"]))
    found.advance(1)
    yield found
    found.close()


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_release_that_cannot_run_a_pending_timer_does_not_start(cluster, has_snapshot):
    for id in cluster.nodes if has_snapshot else ():
        cluster.run(cluster.client().take_snapshot(id))
    longer = TIMED.replace("number: int", "number: int, text: str")
    for source, remedy in (RENAMED, "renamed="), (longer, "a default"):
        with pytest.raises(BadConfiguration, match=f"the timer 'a' .*{remedy}"):
            cluster.deploy(module_of(source).App)
    cluster.deploy(module_of(with_keywords(RENAMED, renamed={"mail": "send"})).App)
    cluster.advance(3700)
    assert cluster.nodes[cluster.leader].status()["timer_count"] == 0
    cluster.deploy(module_of(longer).App)


@pytest.mark.slow
def test_a_rollback_starts_whatever_timers_the_newer_release_has_left(cluster):
    cluster.advance(3700)
    cluster.deploy(module_of(RENAMED).App)
    cluster.run(cluster.client().write(["start"]))
    cluster.advance(1)
    cluster.deploy(module_of(TIMED).App)
    assert cluster.nodes[cluster.leader].status()["timer_count"] == 1


for_unreadable_work = pytest.mark.parametrize(
    ("code", "edit", "text"),
    [
        ("self.enqueue('q', Reminder(5))", ("due: int", "due: int; to: str"), "a pending job"),
        ("self.start_timer('a', 3600, self.send, Reminder(5))", ("send", "mail"), "timer"),
    ],
    ids=["job", "timer"],
)


@pytest.mark.slow
@for_unreadable_work
def test_a_node_that_was_down_starts_by_the_remedy_in_its_error(code, edit, text):
    with Deployment(first := module_of(SOURCE).App) as cluster:
        cluster.write(["do", {"code": code}])
        cluster.advance(1)
        cluster.crash(id := cluster.follower)
        if text == "timer":
            cluster.write(["do", {"code": "self.cancel_timer('a')"}])
        else:
            cluster.blocking_coordination().queue("q").get(timeout=3).done()
        del sys.modules[first.__module__]
        edited = module_of(SOURCE.replace(*edit)).App
        with pytest.raises(BadConfiguration, match=f"{text}.* catch up with the previous release"):
            cluster.install(id, edited)
        for each in first, edited:
            cluster.install(id, each)
            cluster.until(lambda: not cluster.nodes[id].unready())


@pytest.mark.slow
@for_unreadable_work
def test_a_backup_is_refused_with_which_no_node_could_start(tmp_path, code, edit, text):
    path = tmp_path / "backup"
    first = module_of(SOURCE)
    with InProcessCluster(first.App, nodes=1) as cluster:
        cluster.run(cluster.client().write(["do", {"code": code}]))
        cluster.run(cluster.client().backup(path))
    del sys.modules[first.__name__]
    with InProcessCluster(module_of(SOURCE.replace(*edit)).App, nodes=1) as cluster:
        with pytest.raises(RaftError, match=text):
            cluster.run(cluster.client().restore(path, replace=True))
        cluster.deploy(module_of(WITH_COUNT).App)
        cluster.run(cluster.client().restore(path, replace=True))
