"""The dates of cron expressions around changes of offset, compared with a walk over each minute."""

from __future__ import annotations

import os
import zoneinfo
from bisect import bisect_right
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from raft.coordination.machine.cron import NEAR_SECONDS, CronDates
from tests.tiers import ci_and_deep

MINUTE, DAY = 60, 86_400
ALL_ZONES = bool(os.environ.get("RAFT_ALL_ZONES"))
"""Set it to check each kind of change in the zone data since 1973, which takes minutes."""

ODD_YEARS = [
    ("America/Nuuk", 2025),  # The last hour of a day is skipped, and repeated.
    ("America/Havana", 2025),  # The first hour is.
    ("America/St_Johns", 2005),  # One minute after midnight the clock returns to the day before.
    ("Australia/Lord_Howe", 2025),  # The change is half an hour.
    ("Pacific/Chatham", 2025),  # It happens at 2:45.
    ("Antarctica/Troll", 2025),  # It is two hours.
    ("Asia/Kathmandu", 1985),  # It is 15 minutes.
    ("Pacific/Apia", 2011),  # A whole day is skipped.
    ("Europe/Dublin", 2025),  # Winter time is the exception.
]


def offset(zone: ZoneInfo, date: int) -> timedelta | None:
    return datetime.fromtimestamp(date, zone).utcoffset()


def changes(zone: ZoneInfo, first_year: int, end_year: int) -> Iterator[int]:
    """Yield the first date of each new offset."""
    first, end = (int(datetime(y, 1, 1, tzinfo=UTC).timestamp()) for y in (first_year, end_year))
    for day in range(first, end, DAY):
        if offset(zone, day) != (new := offset(zone, day + DAY)):
            yield next(at for at in range(day, day + DAY + 1, MINUTE) if offset(zone, at) == new)


def local(zone: ZoneInfo, date: int) -> datetime:
    return datetime.fromtimestamp(date, zone).replace(tzinfo=None)


def expected(expression: str, zone: ZoneInfo, minutes: range) -> list[int]:
    """Return the dates by the manual's rules; a field is `*`, `*/step` or a list of numbers."""
    fields = expression.split()
    is_fixed = len(fields) == 5 and "*" not in fields[0] + fields[1]
    seconds, *allowed = (
        range(0, 60, int(each[2:] or 1)) if "*" in each else [*map(int, each.split(","))]
        for each in ["0", *fields][-6:-1]
    )
    found, latest = [], local(zone, minutes[0] - MINUTE)
    for date in minutes:
        times = [shown := local(zone, date)]
        if is_fixed:
            passed = (shown - latest) // timedelta(minutes=1)
            times = [shown - timedelta(minutes=back) for back in range(passed)]
            latest = max(latest, shown)
        for time in times:
            parts = time.minute, time.hour, time.day, time.month
            if all(part in values for part, values in zip(parts, allowed, strict=True)):
                found += [date + second for second in seconds]
                break
    return found


def check_around(zone: ZoneInfo, change: int) -> None:
    before, after = local(zone, change - MINUTE), local(zone, change)
    minutes = range(change - 2 * DAY, change + 2 * DAY, MINUTE)
    expressions = {"0 0 0 * * *", "59 59 23 * * *", "*/20 * * * *", "0 0 * * *", "10,40 * * * *"}
    for time in before, before + timedelta(minutes=1), after - timedelta(minutes=1), after:
        fixed = f"{time.minute} {time.hour} * * *"
        expressions |= {fixed, f"0,30 {fixed}", f"*/7 {time.hour} * * *"}
        expressions |= {f"*/20 * {time.day} {time.month} *", f"5,35 0,{time.hour},23 * * *"}
    for expression in expressions:
        dates, wanted = CronDates(expression, zone), expected(expression, zone, minutes)
        near = [each for each in wanted if abs(each - change) < 2 * 3600] + wanted[:1] + wanted[-1:]
        starts = {each + shift for each in [change, *near] for shift in (-1, 0, 0.5)}
        for start in starts | {*minutes[::97]}:
            index = bisect_right(wanted, start)
            following, last = dates.after(start), dates.until(start)
            assert following is not None
            where = (zone.key, expression, start)
            assert [following] * (following < minutes.stop) == wanted[index : index + 1], where
            assert [last] * (last >= minutes.start) == wanted[:index][-1:], where
        if wanted and not expression.endswith("* * *"):
            assert dates.after(change - 100 * DAY) == wanted[0]
            assert dates.until(change + 100 * DAY) == wanted[-1]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "year"), ci_and_deep(ODD_YEARS, 2, unpack=True))
def test_dates_around_an_odd_change_follow_the_rules(name: str, year: int) -> None:
    found = list(changes(ZoneInfo(name), year, year + 1))
    assert found
    for change in found:
        check_around(ZoneInfo(name), change)


@pytest.mark.slow
@pytest.mark.deadline(3600)
@pytest.mark.skipif(not ALL_ZONES, reason="RAFT_ALL_ZONES is not set")
def test_dates_around_each_kind_of_change_follow_the_rules() -> None:
    kinds = {}
    for zone in map(ZoneInfo, sorted(zoneinfo.available_timezones())):
        found = list(changes(zone, 1973, 2040))
        assert all(later - earlier > NEAR_SECONDS for earlier, later in pairwise(found)), zone
        for change in found:
            before, after = local(zone, change - MINUTE), local(zone, change)
            kinds[before.time(), after - before, before.month == after.month] = zone, change
    print(len(kinds), "kinds of changes")
    for zone, change in kinds.values():
        check_around(zone, change)


def test_the_search_ends_if_each_time_that_matches_is_skipped() -> None:
    dates = CronDates.parse("* 2 * 3 SUN#2", "America/New_York")
    start = datetime(2060, 1, 1, tzinfo=UTC).timestamp()
    assert (dates.after(start), dates.until(start)) == (None, float("-inf"))


@pytest.mark.parametrize("name", ["__init__/x", "tzdata.zi", "a/" * 250 + "a"])
def test_a_name_that_is_no_zone_is_refused(name: str) -> None:
    with pytest.raises(ValueError, match="give an IANA name"):
        CronDates.parse("* * * * *", name)
