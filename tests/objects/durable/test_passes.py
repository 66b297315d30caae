"""`start_pass`: each row takes effect once, and a bad row costs only itself."""

import random

import pytest

from raft.errors import BadConfiguration
from raft.internal_interfaces import SwitchFailed
from raft.objects.cli.timers import _shortened
from raft.objects.durable.rows import added_rows
from raft.objects.durable.timers import passes, timer_runs
from raft.objects.timers import CANCEL, LIST
from tests.node.deployment import Deployment
from tests.objects.durable.releases import Release, module_of, with_keywords
from tests.tiers import ci_and_deep

SOURCE = """
class Closed(Refusal): ...

def hang(app):
    call = app._machine.served.unit.call
    call.seconds = 1
    call.interrupt("by the test")
    call.raise_interrupt()

class App(Durable):
    owed: Table[int, list[int]]
    faults: Table[int, str]
    names: Table[int, str]
    by_name = Index[str, int, str]("names", lambda _, it: it, unique=True)

    @command
    def begin(self, fee: int) -> bool:
        return start_pass("billing", self.owed, self.bill, [fee])

    @command
    def bill(self, key: int, fees: list) -> None:
        self.owed[key].append(fees.pop())
        self.enqueue("mail", key)
        exec(self.faults.get(key, ""))

    @query
    def rows(self) -> dict[int, list[int]]:
        return dict(self.owed)
"""
ERRORS = ["1 / 0", "self.owed[key] = 'text'", "self.names.update({1: '', 2: ''})", "hang(self)"]
REFUSAL = "raise Closed"


class Billing(Deployment):
    def __init__(self, count, faults=(), nodes=1):
        super().__init__(module_of(SOURCE).App, nodes=nodes)
        self.do(f"self.owed.update((n, []) for n in range({count})); self.faults.update({faults})")
        self.advance(2)

    def do(self, code):
        self.run(self.caller.write(["do", {"code": code}]))

    def begin(self, fee=7):
        return self.run(self.caller.write(["begin", {"fee": fee}]))

    def unbilled(self):
        rows = self.read(["rows"])
        assert all(each in ([], [7]) for each in rows.values())
        return [key for key, each in rows.items() if not each]

    def timers(self):
        return {each[0]: each[4] for each in self.read([LIST, False, 200])}


@pytest.fixture(autouse=True)
def short_slices(monkeypatch, logged_errors):
    monkeypatch.setattr(passes, "SLICE_ROWS", 4)
    yield
    logged_errors[:] = [each for each in logged_errors if not each.check(ZeroDivisionError)]


@pytest.mark.parametrize("seed", ci_and_deep(range(30), 2))
def test_each_row_takes_effect_once_through_crashes_deploys_and_rollbacks(seed):
    rng = random.Random(seed)
    faults = {key: rng.choice([*ERRORS, REFUSAL]) for key in rng.sample(range(200), 8)}
    renamed = SOURCE.replace("self.bill", "self.charge").replace("def bill", "def charge")
    releases = SOURCE, with_keywords(renamed, renamed={"charge": "bill"})
    with Billing(200, faults, nodes=3) as cluster:
        assert (cluster.begin(), cluster.begin(9)) == (True, False)
        cluster.do("self.owed[200] = []; del self.owed[199]")
        for _ in range(4):
            left = len(cluster.unbilled())
            while len(cluster.unbilled()) == left and "billing" in (timers := cluster.timers()):
                cluster.advance(0.5 if timers["billing"] else rng.random() / 500)
            cluster.install(cluster.leader, module_of(rng.choice(releases)).App)
        cluster.advance(500)
        assert cluster.unbilled() == sorted({*faults, 200} - {199})
        cluster.do("self.faults.clear()")
        cluster.advance(3000)
        refused = {key for key, each in faults.items() if each == REFUSAL} - {199}
        assert (cluster.unbilled(), cluster.timers()) == (sorted({*refused, 200}), {})
        assert cluster.read(["queue", "mail"])["ready"] == 199 - len(refused)


def test_a_pass_waits_after_too_many_bad_rows_and_is_cancelled_with_them(monkeypatch):
    monkeypatch.setattr(passes, "MOST_SET_ASIDE", 4)
    with Billing(
        20, dict(zip(range(1, 12, 2), [REFUSAL, *ERRORS, "1 / 0"], strict=True))
    ) as cluster:
        cluster.do("self.start_timer('billing/other', 1e6, self.begin, 1)")
        cluster.begin()
        cluster.advance(30)
        assert cluster.unbilled() == [1, 3, 5, 7, 9, *range(11, 20)]
        errors = "ZeroDivisionError ZeroDivisionError bad-value Duplicate too-long "
        assert " ".join(cluster.timers().values()) == errors
        shown = _shortened(cluster.read([LIST, False, 1])[0][2])
        assert shown.startswith("11 of 20 rows of owed, 1 refused, 4 failed; next: ")
        with pytest.raises(BadConfiguration, match=r"'billing' will call bill\(\)"):
            cluster.deploy(module_of(SOURCE.replace("def bill", "def other")).App)
        cluster.do("del self.owed[5]")
        cluster.advance(130)
        assert cluster.unbilled() == [1, 3, 7, 9, 11]
        assert cluster.write([CANCEL, "billing"])
        assert list(cluster.timers()) == ["billing/other"]


@pytest.mark.parametrize(("most_failing", "nights"), [(10_000, 6), (8, 4)])
def test_bad_rows_stop_later_passes_only_at_the_limit_of_failing_timers(
    monkeypatch, most_failing, nights
):
    monkeypatch.setattr(passes, "MOST_SET_ASIDE", 4)
    monkeypatch.setattr(passes, "MOST_FAILING_TIMERS", most_failing)
    with Billing(3, {0: "1 / 0", 1: "1 / 0"}) as cluster:
        started = []
        for night in range(6):
            started += [night] * cluster.begin(night)
            cluster.advance(2)
        assert cluster.read(["rows"]) == {0: [], 1: [], 2: list(range(nights))}
        cluster.do("self.faults.clear()")
        cluster.advance(70)
        assert [sorted(each) for each in cluster.read(["rows"]).values()] == [started] * 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", ci_and_deep(range(20), 2))
def test_a_pass_leaves_out_its_own_rows_through_restarts(seed):
    keys = random.Random(seed).sample(range(1000), 400)
    old, new = keys[:200], keys[200:]
    faults = {key: f"self.owed[{added}] = []" for key, added in zip(old, new, strict=True)}
    with Billing(0, faults, nodes=3) as cluster:
        cluster.do(f"self.owed.update((key, []) for key in {old})")
        cluster.begin()
        while len(cluster.read(["rows"])) < 250:
            cluster.advance(0.001)
        assert "billing" in cluster.timers()
        cluster.install(cluster.leader)
        cluster.advance(100)
        assert (cluster.unbilled(), cluster.timers()) == (sorted(new), {})
        cluster.do("assert not self._machine.passes.added.positions")


@pytest.mark.parametrize(
    ("faults", "unbilled"),
    [
        ({0: "self.owed[2] = self.owed.pop(2)"}, []),
        ({0: "del self.owed[2]", 1: "self.owed[2] = []"}, [2]),
        ({0: "del self.owed[2]; raise Closed", 1: "self.owed[2] = []"}, [0]),
    ],
)
def test_a_row_is_added_only_if_it_was_absent_before_that_call(faults, unbilled):
    with Billing(4, faults) as cluster:
        cluster.begin()
        cluster.advance(1)
        assert cluster.unbilled() == unbilled


def test_a_pass_leaves_out_what_the_retry_of_one_of_its_rows_has_added(monkeypatch):
    monkeypatch.setattr(passes, "MOST_SET_ASIDE", 1)
    with Billing(2, {0: "1 / 0", 1: "1 / 0"}) as cluster:
        cluster.do("self.owed[9] = []; self.begin(7)")
        cluster.advance(2)
        cluster.do("self.faults[0] = 'self.owed[5] = []'")
        cluster.advance(130)
        assert cluster.unbilled() == [1, 5]


def test_the_next_pass_visits_the_rows_that_a_cancelled_one_has_added(monkeypatch):
    monkeypatch.setattr(added_rows, "DELETED_KEYS", 3)
    faults = {0: "self.owed.update((n, []) for n in range(2, 9))"}
    with Billing(2, faults | {1: "self.cancel_timer('billing')"}) as cluster:
        cluster.do("self.owed[9] = []; self.begin(7)")
        cluster.advance(1)
        cluster.do("assert len(self._machine.passes.added.positions) == 4")
        cluster.do("del self.owed[0], self.owed[1]; self.begin(7)")
        cluster.advance(1)
        assert cluster.unbilled() == []
        cluster.do("self.begin(7)")
        cluster.advance(1)
        cluster.do("assert not self._machine.passes.added.positions")


def test_each_row_has_its_own_index_and_can_end_the_pass():
    faults = dict.fromkeys(range(5), "self.names[self.context.index] = str(key)")
    with Billing(9, faults | {6: "self.cancel_timer('billing')"}) as cluster:
        cluster.begin()
        cluster.advance(1)
        assert (cluster.unbilled(), cluster.timers()) == ([7, 8], {})
        cluster.do("assert len(self.names) == 5")


@pytest.mark.parametrize(
    "faults",
    [
        {1: "self.names[1] = 'b'", 2: "self.names[1] = 'a'"},
        {1: "self.names[1] = 'b'", 2: "self.names[2] = 'c'"},
        {1: "self.names[1] = 'b'", 2: "del self.names[2]"},
        {1: "self.names[3] = 'b'", 2: "self.names.pop(3, None)"},
    ],
)
def test_a_later_row_of_the_slice_cannot_make_up_for_a_duplicate(faults):
    with Billing(4, faults) as cluster:
        cluster.do("self.names.update({1: 'a', 2: 'b'}); self.begin(7)")
        cluster.advance(1)
        assert (cluster.unbilled(), cluster.timers()) == ([1], {"billing/$row 1": "Duplicate"})


@pytest.mark.parametrize(
    ("code", "repeated"),
    [
        ("self.names[key] = str(key)", []),
        ("del self.names[key]", []),
        ("self.names[key] += 'x'", [0, 1, 2, 3, 4, 5, 6, 7]),
    ],
)
def test_only_the_first_slice_that_changes_a_unique_value_runs_twice(code, repeated):
    with Billing(20, dict.fromkeys(range(20), f"SEEN.append(key); {code}")) as cluster:
        cluster.do("self.names.update((n, str(n)) for n in range(20)); self.begin(7)")
        cluster.advance(1)
        cluster.do(f"assert SEEN == {[*repeated, *range(20)]}, SEEN")


def test_a_command_with_other_parameters_is_refused_even_without_rows():
    text = Release(SOURCE).failure("start_pass('x', self.owed, self.bill)")
    assert "calls bill() with a key" in text


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_transfer_or_an_orderly_stop_fails_no_timer(nodes):
    with Billing(1000, nodes=nodes) as cluster:
        cluster.begin()
        for attempt in range(6):
            cluster.advance(0.00003 + attempt * 0.00017)
            node = cluster.nodes[cluster.leader]
            cluster.run(node.stopService() if nodes == 1 else node.transfer_leadership())
            if nodes == 1:
                cluster.install("n1")
            assert not any(cluster.timers().values())
        cluster.advance(2)
        assert cluster.unbilled() == []


def test_a_refusal_that_ends_a_timer_is_logged(logged_texts):
    with Billing(1, {0: REFUSAL}) as cluster:
        cluster.do("self.start_timer('once', 0, self.bill, 0, [1])")
        cluster.advance(1)
        assert cluster.timers() == {}
    assert any("'once' has raised Closed" in each for each in logged_texts)


def test_a_migration_may_change_the_rows_of_a_pass_but_not_its_keys():
    first = Release(SOURCE).do("self.owed[1] = []; self.begin(1)")
    source = f"""{with_keywords(SOURCE, version=2)}
    @migration(2)
    def convert(self):
        self.owed.update((KEY(key), "") for key, _ in self.former("owed"))
    """.replace("Table[int, list[int]]", "Table[KEY, str]")
    first.then(source.replace("KEY", "int")).migrate()
    for each in source.replace("KEY", "str"), source.replace("KEY(", "-(").replace("KEY", "int"):
        with pytest.raises(SwitchFailed, match="the pass 'billing' would miss its rows"):
            first.then(each).migrate()


def test_a_pass_can_make_room_in_a_state_that_is_far_above_its_quota():
    release = Release(SOURCE).do("self.owed[1] = []")
    release.machine.quota.quota_bytes = 1
    assert release.proxy.begin(1)
    assert release.failure("self.start_timer('other', 1, self.begin, 1)").startswith("full")


def crashes_within(seconds, cluster, monkeypatch, fatal):
    """Begin a pass, and replace the leader whenever it has reached a `fatal` key."""
    crashes, pending = [], []
    run_row = timer_runs.TimerRuns._run_row

    def crashing(runs, rows, defers_unique, method, given):
        if given["key"] in fatal and not pending:
            crashes.append(given["key"])
            pending.append(cluster.leader)
            cluster.pause(cluster.leader)
            cluster.cut_off(cluster.leader)
        return run_row(runs, rows, defers_unique, method, given)

    monkeypatch.setattr(timer_runs.TimerRuns, "_run_row", crashing)
    cluster.begin()
    for _ in range(seconds // 5):
        cluster.advance(5)
        if pending:
            cluster.install(pending.pop())
            cluster.heal()
    return crashes


@pytest.mark.parametrize("key", [0, 6, 19])
def test_a_row_that_crashes_the_leader_is_set_aside(monkeypatch, key):
    with Billing(20, nodes=3) as cluster:
        fatal = {key}
        assert crashes_within(50, cluster, monkeypatch, fatal) == [key, key]
        assert (cluster.unbilled(), cluster.timers()) == ([key], {"billing/$row 1": "Interrupted"})
        fatal.clear()
        cluster.advance(70)
        assert (cluster.unbilled(), cluster.timers()) == ([], {})


def test_a_pass_whose_rows_all_crash_sets_only_a_few_aside(monkeypatch):
    with Billing(20, nodes=3) as cluster:
        assert max(crashes_within(150, cluster, monkeypatch, range(20))) == passes.MOST_CRASHING
