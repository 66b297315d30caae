"""The plan names the timers and jobs that outlive a rollback, and only those fail on a cluster."""

from contextlib import suppress

import pytest

from raft.objects import BlockingProxy
from raft.testing import InProcessCluster
from tests.objects.release.deploys import FAILURES, checked
from tests.objects.release.shop import method, shop
from tests.objects.release.test_edits import SMS, SMS_HANDLER

pytestmark = pytest.mark.slow

BEFORE = (
    *("86_400, self.remind, number", "5, self.remind, Filter(), Status.OPEN"),
    *("key: int) -> None: ...", "it: Filter, state: Status) -> None: self.visits[1] = 1"),
    *method("@query", "def is_reminded(self) -> bool: return 1 in self.visits"),
    *("worker = Worker()", "worker = Worker()\nsent = []"),
    *('assert job.value.to == "ada"', "sent.append(job.value)"),
)
WITH_NEW_VALUE = "no pending timer or pass that the new release has started calls"
CASES = {
    "command": (
        "no pending timer or pass calls nag()",
        *("self.remind, Filter(), Status.OPEN", "self.nag"),
        *method("@command", "def nag(self) -> None: self.visits[1] = 1"),
    ),
    "argument": (WITH_NEW_VALUE, "Status) ->", "Status, by: int = 0) ->", "OPEN)", "OPEN, 1)"),
    "field": (
        WITH_NEW_VALUE,
        *("int = 0", "int = 0\n    most: str = ''", "Filter()", "Filter(0, 'x')"),
    ),
    "default": (WITH_NEW_VALUE, "Status) ->", "Status = Status.OPEN) ->", ", Status.OPEN", ""),
    "member": (WITH_NEW_VALUE, "PAID = 2", "PAID = 2\n    SENT = 3", "OPEN)", "SENT)"),
    "job class": ("the queue 'mail' has no Sms jobs", *SMS, *SMS_HANDLER),
    "queue": ("the queue 'post' has no Mail jobs", '"mail"', '"post"'),
    "job value": (
        "the queue 'mail' has no Mail jobs of the new release",
        *("to: str", "to: str | None", 'to="ada"', "to=None"),
    ),
}
IN_CI = "argument", "job class"


def is_all_done(edits, waits):
    """Return whether the timer and the jobs of one new call run, in spite of a rollback."""
    old, new = shop(*BEFORE), shop(*BEFORE, *edits)
    with InProcessCluster(old.App) as cluster:
        older, newer = (type("Remote", (BlockingProxy, it.App), {})(cluster) for it in (old, new))
        older.visit(old.date(2030, 1, 2))
        cluster.deploy(new.App)
        newer.place(1, new.Order(customer="ada", price="1", address=new.Address("A")))
        if waits:
            cluster.advance(10)
            new.worker.drain(cluster)
        cluster.deploy(old.App)
        cluster.advance(10)
        with suppress(*FAILURES):
            old.worker.drain(cluster)
            return older.is_reminded() and bool(old.sent or new.sent)
        return False


@pytest.mark.parametrize(
    "name", [it if it in IN_CI else pytest.param(it, marks=pytest.mark.deep) for it in CASES]
)
def test_a_rollback_is_clean_only_under_its_condition(name):
    condition, *edits = CASES[name]
    report = checked(shop(*BEFORE), shop(*BEFORE, *edits))
    assert (report.ok, report.rollback) == (True, "limited")
    assert condition in report.plan[-1].partition(", once ")[2]
    assert is_all_done(edits, waits=True)
    assert not is_all_done(edits, waits=False)
