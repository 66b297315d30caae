"""The records in timers and jobs outlast the time and the release in which they were stored."""

import pytest

from raft.objects.durable.job_values import JobType, plain_job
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


def test_a_timer_drops_a_field_of_its_argument_only_if_that_is_retired():
    assert sent_by(WITHOUT_NOTE) == []
    assert sent_by(with_keywords(WITHOUT_NOTE, retired=["Reminder.note"])) == [5]


def test_a_renamed_field_of_a_job_does_not_get_its_default():
    job = plain_job(module_of(SOURCE).Reminder(5, "call"))
    for source in WITHOUT_NOTE, WITH_COUNT:
        assert JobType(module_of(source).Reminder).typed(job).due == 5
    with pytest.raises(ValueError, match="it has note and lacks text"):
        JobType(module_of(SOURCE.replace("note:", "text:")).Reminder).typed(job)
