"""Commands with `cron` or `every`."""

from datetime import UTC, datetime, timedelta

import pytest

from raft.errors import BadConfiguration
from raft.objects.timers import CANCEL, LIST
from tests.node.deployment import Deployment
from tests.objects.durable.releases import Release, module_of, with_keywords
from tests.objects.durable.test_clocks import DAY, HOUR, YEAR, ahead  # noqa: F401

WITHOUT = """
class Closed(Refusal): ...

class App(Durable):
    runs: list[str] = []
    error: str = ""

    @command
    def take(self, error: str = "") -> list[str]:
        runs, self.runs, self.error = self.runs, [], error
        return runs
"""
NIGHTLY = 'cron="0 3 * * *"'


def source(keywords, parameters="due: datetime"):
    return f"""{WITHOUT}
    @command({keywords})
    def nightly(self, {parameters}) -> None:
        self.runs.append(f"{{due:%d %H:%M}}")
        if self.error:
            raise eval(self.error)

    alias = nightly
    """


class Calendar(Deployment):
    def __init__(self, keywords, month=5, day=1, nodes=1):
        super().__init__(module_of(WITHOUT).App, nodes=nodes)
        self.date = datetime(2040, month, day, 12, tzinfo=UTC)
        self.release(source(keywords))

    def release(self, text):
        self.deploy(module_of(text).App)

    def runs_within(self, hours, then=""):
        self.advance(hours * HOUR)
        return self.write(["take", {"error": then}])

    def timers(self):
        return {each[0]: each[4] for each in self.read([LIST, False, 9])}


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (['cron="0 3 * *"'], "give minute, hour"),
        (['cron="0 0 30 2 *"'], "cron is '0 0 30 2"),
        ([f'{NIGHTLY}, zone="Berlin"'], "IANA name"),
        ([f"{NIGHTLY}, every=5"], "either cron or every"),
        (['every=5, zone="UTC"'], "give cron"),
        (['every="1h"'], "give seconds or a timedelta"),
        (['cron="*/90 * * * *"'], "give every"),
        (["every=0.5"], "from 1 s"),
        ([NIGHTLY, "when: datetime"], "no argument but `due"),
        ([NIGHTLY, "due: int"], "no argument but `due"),
    ],
)
def test_a_wrong_declaration_is_refused_by_name(arguments, text):
    with pytest.raises(BadConfiguration, match=rf"schedule of nightly\(\): .*{text}"):
        Release(source(*arguments))


def test_an_interval_starts_by_itself_and_no_restart_resets_it():
    with Calendar("every=5 * HOUR") as cluster:
        for _ in range(5):
            cluster.advance(2 * HOUR)
            cluster.release(source("every=18000"))
        assert len(cluster.runs_within(0)) == 2


@pytest.mark.parametrize(
    ("month", "day", "wanted"),
    [(3, 23, ["24 01:30", "25 01:00", "26 00:30"]), (10, 26, ["27 00:30", "28 00:30", "29 01:30"])],
)
def test_a_skipped_or_repeated_hour_has_one_run(month, day, wanted):
    with Calendar('cron="30 2 * * *", zone=BERLIN', month, day) as cluster:
        assert cluster.runs_within(72) == wanted


def test_a_refusal_skips_a_date_and_a_failure_is_retried(logged_texts):
    with Calendar(NIGHTLY) as cluster:
        cluster.runs_within(0, "Closed")
        assert cluster.runs_within(24, "Duplicate('x')") == []
        assert any("nightly() has raised Closed" in each for each in logged_texts)
        assert cluster.runs_within(15.1) == []
        assert cluster.timers() == {"$schedule:nightly": "Duplicate"}
        assert cluster.runs_within(1) == ["03 03:00"]
        cluster.date += timedelta(days=3)
        assert cluster.runs_within(1) == ["06 03:00"]
        assert cluster.write([CANCEL, "$schedule:nightly"])
        assert cluster.runs_within(24) == ["07 03:00"]


def test_the_timer_follows_each_release():
    with Calendar(NIGHTLY) as cluster:
        cluster.release(source('cron="0 14 * * *"'))
        assert cluster.runs_within(14.9) == ["01 14:00"]
        cluster.release(source(NIGHTLY))
        cluster.advance(1)
        cluster.release(WITHOUT)
        assert (cluster.runs_within(0.2), cluster.timers()) == ([], {})
        renamed = with_keywords(
            source(NIGHTLY).replace("nightly", "new"), renamed={"new": "nightly"}
        )
        cluster.release(renamed)
        assert cluster.runs_within(1) == ["02 03:00"]
        cluster.release(WITHOUT)
        cluster.advance(DAY + HOUR)
        cluster.release(renamed)
        assert cluster.runs_within(24) == ["04 03:00"]


def test_a_date_that_a_wrong_clock_has_planned_is_planned_again(ahead):  # noqa: F811
    ahead["n1"] = YEAR
    with Calendar(NIGHTLY) as cluster:
        cluster.advance(2)
        ahead.clear()
        assert cluster.runs_within(24) == ["02 03:00"]


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("seconds", [-YEAR, -600, YEAR])
def test_a_leader_with_a_wrong_clock_repeats_and_loses_no_run(ahead, nodes, seconds):  # noqa: F811
    with Calendar(NIGHTLY, nodes=nodes) as cluster:
        assert cluster.runs_within(15.1) == ["02 03:00"]
        ahead[cluster.leader] = seconds
        for _ in range(5):
            cluster.advance(1)
        ahead.clear()
        assert cluster.runs_within(24) == ["03 03:00"]


@pytest.mark.parametrize(
    ("other", "expected"), [(NIGHTLY, ["02 03:00"]), ('cron="0 3 2 * *"', ["02 03:00"] * 2)]
)
def test_a_rollback_repeats_no_date_for_which_a_renamed_schedule_has_run(
    other, expected, logged_texts
):
    with Calendar(NIGHTLY) as cluster:
        cluster.advance(HOUR)
        cluster.release(source(other).replace("nightly", "daily"))
        cluster.advance(14.5 * HOUR)
        cluster.release(source(NIGHTLY))
        assert cluster.runs_within(1) == expected
        assert cluster.runs_within(24) == ["03 03:00"]
    assert any("nightly() does not make up" in it for it in logged_texts) == (other == NIGHTLY)
