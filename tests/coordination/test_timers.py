"""Timers under right and wrong clocks, and with the zone data of different hosts."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from raft import errors
from raft.coordination.machine import checks, cron, timers
from raft.objects import Durable
from raft.ops.problems import problems
from raft.testing import InProcessCluster
from tests.coordination.ticking import DAY, HOUR, JOB, START, Leader

BERLIN = ZoneInfo("Europe/Berlin")


@pytest.mark.parametrize("version", [1, 2])
def test_a_clock_that_is_corrected_in_time_changes_nothing(version: int) -> None:
    leader = Leader(version)
    leader.each_minute("schedule")
    leader.apply("schedule", "tomorrow", START + DAY, None, JOB)
    leader.lead(90)
    leader.error = 365 * DAY
    lease = leader.apply("lease", 5)
    leader.lead(60)
    assert leader.apply("renew", [lease]) == [False]
    leader.error = 0
    leader.lead(100)
    assert leader.runs == list(range(START, START + 250, 60))


@pytest.mark.parametrize("kind", ["schedule", "cron"])
@pytest.mark.parametrize("error", [HOUR // 2, 5 * HOUR, -HOUR // 2, -365 * DAY])
def test_timers_go_on_after_a_wrong_clock_and_repeat_no_date(kind: str, error: int) -> None:
    leader = Leader()
    leader.each_minute(kind)
    leader.lead(130)
    leader.error = error
    leader.lead(120)
    leader.restart()
    leader.error, before = 0, len(leader.runs)
    leader.apply("schedule", "soon", START + 1000.5, None, JOB)
    leader.lead(300)
    assert leader.runs[before:][-5:] == list(range(START + 300, START + 550, 60))
    leader.lead(6 * HOUR, step=60)
    assert START + 1000.5 in leader.runs
    assert len(set(leader.runs)) == len(leader.runs)


def test_a_timer_that_was_scheduled_under_a_wrong_clock_goes_on() -> None:
    leader = Leader()
    leader.error = 365 * DAY
    leader.each_minute("schedule")
    leader.lead(10)
    leader.error = 0
    leader.lead(120)
    assert leader.runs == [START + 365 * DAY, START + 60, START + 120]


def test_a_single_timer_runs_once_for_each_name_and_date() -> None:
    leader = Leader()
    for name, at in [("a", 1), ("a", 1), ("a", 2), ("b", 1), ("a", 1), ("a", 2)]:
        leader.apply("schedule", name, at, None, JOB)
        leader.lead(2)
        leader.restart()
    assert (leader.runs, leader.listed()) == ([1, 2, 1], [])
    assert leader.machine.query(["usage"])["used"]["timers"] == 0


def test_a_date_whose_run_may_be_forgotten_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timers, "MOST_FINISHED", 2)
    leader = Leader()
    for at in (10, 20, 30, 20):
        leader.apply("schedule", "t", at, None, JOB)
        leader.lead(1)
    with pytest.raises(errors.CommandError, match="too-old"):
        leader.apply("schedule", "t", 10, None, JOB)
    assert leader.runs == [10, 20, 30]


def test_a_timer_with_other_dates_does_not_repeat_the_last_run() -> None:
    leader = Leader()
    for every in (60, 30, 60, None):
        leader.apply("schedule", "t", START, every, JOB)
        leader.lead(2)
    assert leader.runs == [START]


@pytest.mark.parametrize(
    ("expression", "day", "runs"),
    [
        ("0 9 * * *", "2027-03-27", ["27 09:00 CET", "28 09:00 CEST"]),
        ("30 2 * * *", "2027-03-27", ["27 02:30 CET", "28 03:00 CEST"]),
        ("30 2 * * *", "2027-10-30", ["30 02:30 CEST", "31 02:30 CEST"]),
        ("0 * 31 * *", "2027-10-31", ["31 01:00 CEST", "31 02:00 CEST", "31 02:00 CET"]),
    ],
)
def test_a_cron_timer_follows_summer_time(expression: str, day: str, runs: list[str]) -> None:
    leader = Leader(start=datetime.fromisoformat(day).replace(tzinfo=BERLIN).timestamp())
    for _ in range(2 if day[-2:] != "31" else 1):
        leader.apply("cron", "t", expression, "Europe/Berlin", None, JOB)
        leader.lead(23 * HOUR if day[-2:] != "31" else 3.5 * HOUR, step=600)
    assert [f"{datetime.fromtimestamp(run, BERLIN):%d %H:%M %Z}" for run in leader.runs] == runs


@pytest.mark.parametrize("hours", [-1, 1])
def test_a_leader_with_other_zone_data_neither_loses_nor_repeats_a_run(
    monkeypatch: pytest.MonkeyPatch, hours: int
) -> None:
    leader = Leader(start=20_000 * DAY)
    leader.apply("cron", "t", "0 9 * * *", "UTC", None, JOB)
    leader.lead(DAY, step=1800)
    monkeypatch.setattr(cron, "ZoneInfo", lambda name: timezone(timedelta(hours=hours)))
    leader.lead(2 * DAY, step=1800)
    assert [run // DAY for run in leader.runs] == [20_000, 20_001, 20_002]
    assert leader.runs[-1] % DAY == (9 - hours) * HOUR


def test_a_leader_that_lacks_the_zone_says_so_and_the_next_makes_up_for_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    leader = Leader(start=20_000 * DAY)
    leader.apply("cron", "t", "1 0 * * *", "UTC", None, JOB)
    leader.lead(1)
    with monkeypatch.context() as patch:
        patch.setattr(cron, "ZoneInfo", lambda name: ZoneInfo("No/Where"))
        leader.lead(200)
    assert leader.listed()[0][5].startswith("bad-cron: zone is 'UTC'")
    assert leader.index < 6
    leader.lead(60)
    assert (leader.runs, leader.listed()[0][5]) == ([20_000 * DAY + 60], "")


def test_only_the_log_gives_dates_and_a_stale_plan_has_no_effect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    leader = Leader()
    leader.each_minute("cron")
    stale = leader.machine.tick(START)
    leader.apply("cron", "minutes", "0 0 1 1 *", "UTC", None, JOB)
    fresh = leader.machine.tick(START)
    monkeypatch.setattr(cron, "CronDates", None)
    assert [leader.apply(*tick) for tick in (stale, fresh, fresh)] == [0, 1, 0]
    new_year = datetime(2028, 1, 1, tzinfo=UTC).timestamp()
    assert leader.listed() == [
        ["minutes", new_year, {"cron": "0 0 1 1 *", "zone": "UTC"}, JOB, None, ""]
    ]
    assert leader.runs == []


@pytest.mark.parametrize("zone", [{"zone": "Europe/Berlin"}, {"zone": BERLIN}, {}])
def test_a_program_schedules_by_cron_as_soon_as_the_cluster_is_there(
    cluster: InProcessCluster, zone: dict[str, Any]
) -> None:
    c, cluster.date = cluster.coordination(), datetime(2027, 7, 1, 8, 59, tzinfo=BERLIN)
    at = {} if zone else {"at": datetime(2027, 7, 1, tzinfo=BERLIN)}
    cluster.run(c.schedule("t", cron="0 9 * * *", operation=JOB, **zone, **at))
    cluster.advance(2)
    cluster.crash(cluster.leader)
    cluster.date += timedelta(seconds=57)
    assert cluster.run(c.queue("jobs").get()).due == datetime(2027, 7, 1, 9, tzinfo=BERLIN)


@pytest.mark.parametrize(
    ("nickname", "first"),
    [
        ("@hourly", "2027-07-01 09:00"),
        ("@daily", "2027-07-02"),
        (" @Midnight ", "2027-07-02"),
        ("@weekly", "2027-07-04"),
        ("@monthly", "2027-08-01"),
        ("@yearly", "2028-01-01"),
        ("@annually", "2028-01-01"),
    ],
)
def test_a_nickname_is_stored_as_the_fields_that_every_release_knows(
    cluster: InProcessCluster, nickname: str, first: str
) -> None:
    cluster.date = datetime(2027, 7, 1, 8, 30, tzinfo=BERLIN)
    cluster.run(cluster.coordination().schedule("t", cron=nickname, zone=BERLIN, operation=JOB))
    cluster.advance(2)
    ((_, due, stored, *_),) = cluster.run(cluster.client().read(["timers", 1]))
    assert due == datetime.fromisoformat(first).replace(tzinfo=BERLIN).timestamp()
    assert len(stored["cron"].split()) == 5


def test_dates_that_make_no_sense_are_named(cluster: InProcessCluster) -> None:
    c, daily = cluster.coordination(), "0 9 * * *"
    for text, dates in [
        ("at is None", {}),
        ("either every or cron", {"every": 5, "cron": daily}),
        ("zone applies only to cron", {"at": cluster.date, "every": DAY, "zone": BERLIN}),
        ("Bad hour", {"cron": "0 25 * * *"}),
        ("number of fields", {"cron": "daily"}),
        ("'@reboot'; give five fields, or one of @hourly", {"cron": "@reboot"}),
        ("cron is 9", {"cron": 9}),
        ("no date matches", {"cron": "0 0 */30 2 MON#5"}),
        *(("IANA", {"cron": daily, "zone": bad}) for bad in ("Mars", "Europe", "../x", "", 1)),
    ]:
        with pytest.raises(errors.BadCommand, match=text):
            cluster.run(c.schedule("t", operation=JOB, **dates))
    with pytest.raises(errors.CommandError, match="one of: set"):
        cluster.run(c.schedule("t", cron=daily, operation=["launch"]))


@pytest.mark.parametrize(
    ("expression", "zone", "operation"),
    [
        ("30 2 * * *", "Europe/Berln", JOB),
        ("30 2 * *", "UTC", JOB),
        ("0 0 30 2 *", "UTC", JOB),
        ("* * * * * *", "UTC", ["add", "text", 1]),
    ],
)
def test_the_status_reports_a_timer_that_cannot_run_until_it_is_corrected(
    cluster: Any, expression: str, zone: str, operation: list[Any]
) -> None:
    def status_after(*command: Any) -> Any:
        cluster.run(cluster.client().write(list(command)))
        cluster.advance(3)
        return cluster.nodes[cluster.leader].status()

    assert status_after("set", "text", "a")["failing_timer_count"] == 0
    status = status_after("cron", "t", expression, zone, None, operation)
    (problem,) = (each for each in problems(status) if each["kind"] == "timers")
    assert status["failing_timer_count"] == 1
    assert [step["run"] for step in problem["remedy"]] == ["raft coordination timers"]
    assert status_after("cron", "t", "30 2 * * *", "UTC", None, JOB)["failing_timer_count"] == 0


def test_a_timer_without_a_further_date_counts_as_failing_after_a_restart() -> None:
    leader = Leader()
    leader.apply("cron", "t", "0 0 1 1 *", "UTC", checks.LAST_DATE, JOB)
    leader.lead(2)
    leader.restart()
    assert (leader.listed()[0][1], leader.machine._failing_timer_count()) == (None, 1)


def test_the_status_of_a_class_counts_the_failing_timers_of_its_clients() -> None:
    class Shop(Durable):
        count: int = 0

    with InProcessCluster(Shop, nodes=1) as cluster:
        cluster.run(cluster.client().write(["cron", "t", "0 2 * * *", "Nowhere", None, JOB]))
        cluster.advance(3)
        (problem,) = problems(cluster.nodes[cluster.leader].status())
    assert problem["remedy"][-1]["run"] == "raft coordination timers"
