"""What `enqueue`, `start_timer` and `using` accept, and what they refuse."""

import json
from datetime import datetime, timedelta, timezone

import pytest
from attrs import define

from raft.errors import BadCommand, BadConfiguration, CommandError, CommandFailed
from raft.objects import BlockingProxy, Durable, command
from raft.testing import InProcessCluster
from tests.objects.durable.releases import Release, module_of, with_keywords

OFFICE = """
from functools import partial
from raft.errors import CommandError

class Name(enum.StrEnum):
    MAIL = "mail"

class Unordered(str):
    __lt__ = __gt__ = None

class Unprintable:
    def __str__(self): raise ValueError

class Denied(CommandError, PermissionError): ...

@frozen
class Letter:
    text: str

class App(Durable):
    @command
    def remind(self, level: int = 1) -> None: ...

    warn = remind

    @command
    def count(self, counts: dict[Decimal, int]) -> None: ...

    def helper(self) -> None: ...
"""


@pytest.fixture
def office():
    return Release(OFFICE)


@pytest.fixture
def cluster():
    with InProcessCluster(module_of(OFFICE).App, nodes=1) as cluster:
        yield cluster


def do(cluster, code):
    cluster.run(cluster.client().write(["do", {"code": code}]))


def timers(release):
    return [each[2] for each in release.machine.timers.listed(None, False)]


@pytest.mark.parametrize(
    ("job", "text"),
    [
        ("[1, {'letter': Letter('a')}]", "this Letter would come back as a dict"),
        ("[Unordered('a')]", "Unordered is not a plain value"),
        ("{'to': {'ada', 'bob'}}", "this set would come back as a list"),
        ("{date(2020, 1, 1): 1, '2020-01-01': 2}", "two of its keys would come back as one"),
        ("{'id': 2**64}", "an int has at most 64 bits"),
        ("'\\ud800'", "a string has a lone surrogate"),
    ],
)
def test_a_job_that_would_not_come_back_is_refused_with_the_cause(office, job, text):
    found = office.failure(f"self.enqueue('mail', {job})")
    assert found.startswith("bad-value: the job")
    assert text in found


def test_a_job_keeps_any_bytes_and_the_moment_of_a_date(cluster):
    at = datetime(1970, 6, 1, tzinfo=timezone(-timedelta(minutes=44, seconds=30)))
    do(cluster, "self.enqueue(Name.MAIL, [bytearray(b'a'), memoryview(b'b')])")
    do(cluster, f"self.enqueue('dates', datetime.fromisoformat({at.isoformat()!r}))")
    coordination = cluster.blocking_coordination()
    assert coordination.queue("mail").get().value == [b"a", b"b"]
    assert coordination.queue("dates").get().value == at


def test_a_job_nests_as_deeply_as_one_from_a_client(cluster):
    deepest, queue = "[" * 31 + "]" * 31, cluster.blocking_coordination().queue("mail")
    do(cluster, f"self.enqueue('mail', {deepest})")
    with pytest.raises(CommandError, match="nested too deeply"):
        do(cluster, f"self.enqueue('mail', [{deepest}])")
    with pytest.raises(BadCommand, match="nest deeper"):
        queue.put([json.loads(deepest)])
    assert sum(queue.counts().values()) == 1
    assert queue.get().value == json.loads(deepest)


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("self.enqueue('\\udc80', 1)", "bad-key: a name must not have a lone surrogate"),
        ("self.cancel_timer(1)", "bad-key: a name must be a str"),
        ("self.start_timer('t', nan, self.remind)", "bad-value: when must be seconds"),
        ("self.start_timer('t', inf, self.remind)", "bad-value: when must be seconds"),
    ],
)
def test_a_wrong_name_or_delay_is_refused(office, code, text):
    assert office.failure(code).startswith(text)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("Decimal(1), self.remind", "when is a Decimal; give seconds or a timedelta"),
        ("1, partial(self.remind, 2)", "needs a command"),
        ("1, partial(self.remind, level=2)", "needs a command"),
        ("1, App().remind", "needs a command"),
        ("1, self.helper", "needs a command"),
        ("1, self.see, ''", "needs a command"),
        ("1, self.count", "missing a required argument: 'counts'"),
        ("1, self.count, {}, {}", "too many positional arguments"),
        ("1, self.count, {}, counts={}", "multiple values"),
        ("1, self.remind, letter=1", "unexpected keyword argument 'letter'"),
        ("1, self.remind, 'high'", "level: expected int, got str"),
        ("1, self.count, {'0.5': 1, '0.50': 2}", "counts"),
    ],
)
def test_a_timer_that_could_not_run_is_refused_when_it_starts(office, arguments, text):
    with pytest.raises((CommandFailed, CommandError)) as caught:
        office.do(f"self.start_timer('t', {arguments})")
    assert text in f"{caught.value} {[*map(str, office.exceptions)]}"
    assert timers(office) == []


def test_a_timer_keeps_the_name_by_which_its_command_was_given(office):
    """A later release may make two commands of them."""
    office.do("self.start_timer('a', 1, self.warn); self.start_timer(Name.MAIL, 1, self.remind)")
    assert timers(office) == [["warn", {}], ["remind", {}]]


def test_a_timer_is_cancelled_by_the_text_of_its_name(office):
    office.do("self.start_timer('a', 1, self.remind); assert self.cancel_timer(Unordered('a'))")
    assert timers(office) == []


@pytest.mark.parametrize(
    ("error", "stored"),
    [
        ("CommandError('\\ud83d', '')", "\\ud83d"),
        ("CommandError(object(), '')", "<object object>"),
        ("CommandError(Unprintable(), '')", "CommandError"),
        ("Denied('denied')", "denied"),
        ("type('Skipped', (Exception,), {})", "Skipped"),
    ],
)
def test_a_timer_is_retried_after_any_exception(cluster, error, stored):
    do(cluster, f"self.start_timer('t', 0, self.do, {'raise ' + error!r})")
    cluster.advance(61)
    ((_, due, _, failures, reason),) = cluster.run(cluster.client().read(["$timers", True, 9]))
    assert (due is None, failures, reason) == (False, 2, stored)


def test_the_log_names_the_limit_at_which_a_timer_fails(cluster, logged_texts):
    do(cluster, """self.start_timer('t', 0, self.do, "self.enqueue('mail', 'x' * 300_000)")""")
    cluster.advance(2)
    assert any("The timer 't' has failed with full (value_bytes)" in each for each in logged_texts)


def test_the_timer_of_a_retired_command_fails_and_names_it(logged_texts):
    with InProcessCluster(module_of(OFFICE).App, nodes=1) as cluster:
        do(cluster, "self.start_timer('t', 60, self.count, {})")
        cluster.deploy(module_of(with_keywords(OFFICE, retired=["count"])).App)
        cluster.advance(70)
    (text,) = [each for each in logged_texts if "The timer 't' has failed" in each]
    assert "count" in text


@pytest.mark.parametrize("keyword", ["holding", "finishing"])
def test_none_is_no_condition(office, keyword):
    with pytest.raises(BadConfiguration, match=rf"{keyword}= needs .*, not None"):
        office.proxy.using(**{keyword: None})


@pytest.mark.parametrize("reason", ["full", "no-lease"])
def test_an_error_of_the_class_is_not_taken_for_one_of_coordination(reason):
    @define
    class Lockers(Durable):
        @command
        def take(self) -> None:
            raise CommandError(reason, "no locker is free")

    class Remote(BlockingProxy, Lockers): ...

    with InProcessCluster(Lockers) as cluster, pytest.raises(CommandError) as refused:
        Remote(cluster).take()
    assert (refused.value.reason, refused.value.detail) == (reason, "no locker is free")
