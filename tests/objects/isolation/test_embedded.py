"""Bad commands and long queries on a real node in this process, with signals and threads."""

import decimal
import gc
import sys
import threading
import traceback

import pytest
import pytest_twisted
from twisted.internet.defer import gatherResults

from raft.client import RaftClient
from raft.codec import encoding
from raft.core.server import Options
from raft.errors import CommandFailed
from raft.node.bounds import Bounds
from raft.objects.isolation import threads, watch
from raft.objects.isolation.calls import package_of
from tests.node.running import Nodes, outcome, until
from tests.objects.durable.releases import module_of

pytestmark = [pytest.mark.real_clock, pytest.mark.slow]

SOURCE = """
import socket, sqlite3, threading
from concurrent.futures import ThreadPoolExecutor
from time import sleep
DATABASE, LOCAL, GO, BEGUN = sqlite3.connect(":memory:"), threading.local(), threading.Event(), []
LOCAL.rate = 2
RATES = {"tea": 1}

def hang():
    with (pair := socket.socketpair())[0], pair[1]:
        pair[0].recv(1)

class Helper:
    def __init__(self, app, table):
        self.app, self.table = app, table
    @cached_property
    def late(self):
        return self.app.cents

@dataclass
class Sale:
    cents: int

class App(Durable):
    cents: Table[int, int]
    sales: Table[int, Sale]
    count: int = 0

    def __init__(self):
        self.helper, self._cache = Helper(self, self.cents), {}

    @query
    def total(self, pause: float = 0.001) -> int:
        return sum(sleep(pause) or RATES["tea"] * each for each in self.cents.values())

    @query
    def takings(self, pause: float) -> int:
        return sum(sleep(pause) or cents for (cents,) in self.sales.columns("cents"))

    @query
    def forecast(self) -> None:
        sleep(0.25)

    @query(thread=False)
    def kept(self) -> int:
        return self.total()

    @query
    def doubled(self) -> int:
        return self.total() * DATABASE.execute("select ?", [LOCAL.rate]).fetchone()[0]

    @query(thread=True)
    def report(self, code: str, waits: bool = False) -> Any:
        for _ in self.cents:
            sleep(0.001)
        BEGUN.append(threading.current_thread().name)
        if waits:
            GO.wait(20)
        return eval(code, {**globals(), "self": self})
"""


class App:
    def __init__(self, nodes):
        self.nodes, self.module = nodes, module_of(SOURCE, keeps_source=True)
        self.in_threads = []

    async def start(self, **settings):
        options = Options(
            heartbeat_seconds=0.05, election_timeout_seconds=0.3, busy_timeout_seconds=0.3
        )
        settings = {
            "options": options,
            "call_timeout_seconds": 0.3,
            "timeout_seconds": 20,
        } | settings
        (self.node,) = await self.nodes.found("a", machine=self.module.App(), **settings)
        await self.do("self.cents.update(dict.fromkeys(range(120), 1))")

    async def problem(self, kind):
        def found():
            return [it["effect"] for it in self.node.status()["problems"] if it["kind"] == kind]

        return (await until(found))[0]

    def do(self, code, *timeout):
        return self.node.write(["do", {"code": code}], *timeout)

    def report(self, code, *timeout, waits=False):
        return self.node.read(["report", {"code": code, "waits": waits}], *timeout)


@pytest_twisted.async_yield_fixture()
async def app(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "CLEANUP_SECONDS", 0.05)
    monkeypatch.setattr(threads, "GRACE_SECONDS", 0.05)
    settings = sys.getswitchinterval(), gc.get_threshold()
    found, run = App(Nodes(tmp_path)), threads.CallThreads.run

    def noting(self, call, *rest):
        found.in_threads.append(call.name)
        return run(self, call, *rest)

    monkeypatch.setattr(threads.CallThreads, "run", noting)
    yield found
    found.module.GO.set()
    found.module.DATABASE.close()
    await found.nodes.stop()
    await until(lambda: not report_threads())
    await until(lambda: (sys.getswitchinterval(), gc.get_threshold()) == settings)


def report_threads():
    return [each for each in threading.enumerate() if each.name == "raft report"]


@pytest.mark.parametrize(
    "code",
    [
        "while 1 in self.cents: self.count += 1",
        "while True: pass",
        "hang()",
        "GO.wait()",
        "while True:\n try: hang()\n except: continue",
        "while True:\n try: hang(); break\n except: pass",
        "try: hang()\nexcept BaseException: pass",
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_command_that_never_ends_changes_nothing(app, code, logged_texts):
    await app.start()
    await outcome(app.do(f"del self.cents[0]\n{code}", 0.2))
    await app.do("self.count += 1")
    assert await app.report("len(self.cents), self.count") == [120, 1]
    (line,) = [each for each in logged_texts if each.startswith("The command do() was interrupted")]
    assert "It was at <string>:" in line or f"It was at {app.module.__name__}:" in line
    assert app.node.status()["slow_call"]["method"] == "do"


@pytest_twisted.ensureDeferred
async def test_a_batch_of_hanging_commands_costs_the_limit_once(app):
    await app.start()
    for each in [app.do("SEEN.append(1); hang()", 0.2) for _ in range(20)]:
        await outcome(each)
    await app.do("pass")
    assert len(app.module.SEEN) == 1


@pytest_twisted.ensureDeferred
async def test_long_commands_complete_while_they_are_awaited_or_reach_new_rows(app):
    await app.start()
    await app.do("sleep(0.8); self.count = 1")
    await outcome(app.do("for key in self.cents: sleep(0.008); self.cents[key] = 2", 0.2))
    await app.do("pass")
    assert await app.report("sum(self.cents.values()), self.count") == [240, 1]


@pytest_twisted.ensureDeferred
async def test_a_long_query_reads_one_state_through_any_reference_while_commands_run(app):
    await app.start()
    code = "len(self.cents), len(self.helper.table), len(self.helper.late), self.helper.app.count"
    reports = [app.report(code, waits=True) for _ in range(3)]
    await until(lambda: len(app.module.BEGUN) == 3)
    await app.do("del self.cents[0]; self.count = 1")
    (call, *_) = await until(lambda: app.node.status()["members"][0]["long_calls"])
    assert (call["method"], call["is_running"]) == ("report", True)
    app.module.GO.set()
    assert await gatherResults(reports) == [[120, 120, 120, 0]] * 3
    await app.do("del self.helper.late[1]")
    assert await app.report(code) == [118, 118, 118, 1]


@pytest_twisted.ensureDeferred
async def test_a_command_is_not_blamed_for_the_cache_of_a_long_query(app):
    await app.start()
    report = app.report("self._cache.setdefault(1, 2)", waits=True)
    await until(lambda: app.module.BEGUN)
    await app.do("GO.set()\nwhile not self._cache: sleep(0.01)")
    assert await report == 2
    assert (await outcome(app.do("self._cache.clear()"))).reason == "no-field"


@pytest_twisted.ensureDeferred
async def test_a_long_query_rounds_as_the_reactor_does(app):
    await app.start()
    rounding = "__import__('decimal').getcontext().rounding"
    await app.do(f"{rounding} = {decimal.ROUND_HALF_UP!r}")
    try:
        assert await app.report("str(round(Decimal('0.125'), 2))") == "0.13"
    finally:
        await app.do(f"{rounding} = {decimal.ROUND_HALF_EVEN!r}")


@pytest.mark.parametrize("loop", ["self.cents[0]", "1"])
@pytest_twisted.ensureDeferred
async def test_an_endless_query_ends_when_its_caller_leaves(app, loop, logged_texts):
    await app.start()
    error = await outcome(app.report(f"all({loop} for _ in itertools.count())", 0.6))
    assert error.reason == "too-long"
    await until(lambda: any("The query report() was interrupted" in it for it in logged_texts))
    assert not report_threads()


@pytest_twisted.ensureDeferred
async def test_a_report_over_columns_moves_to_a_thread_and_ends_when_its_caller_leaves(app):
    await app.start()
    await app.do("self.sales.update(dict.fromkeys(range(100), Sale(2)))")
    assert await app.node.read(["takings", {"pause": 0.001}]) == 200
    assert app.in_threads == ["takings"]
    error = await outcome(app.node.read(["takings", {"pause": 0.1}], 1.5))
    assert error.reason == "too-long"
    await until(lambda: not report_threads())


@pytest_twisted.ensureDeferred
async def test_a_method_is_refused_while_too_many_of_its_threads_hang(app, monkeypatch):
    monkeypatch.setattr(threads, "MOST_LEFT_THREADS", 1)
    monkeypatch.setattr(threads, "LEFT_SECONDS", 0.1)
    await app.start()
    await outcome(app.report("1", 1, waits=True))
    await until(lambda: not app.node.context.extension.isolation.threads.running)
    assert "calls of report() still hang" in (await outcome(app.report("1"))).detail
    app.module.GO.set()
    await until(lambda: not report_threads())
    assert await app.report("1") == 1


@pytest_twisted.ensureDeferred
async def test_a_query_that_has_blocked_the_reactor_starts_in_a_thread(app):
    await app.start()
    for _ in range(2):
        await app.node.read(["forecast"])
    assert app.in_threads == ["forecast"]


@pytest_twisted.ensureDeferred
async def test_only_a_query_that_shares_nothing_moves_by_itself(app, logged_texts):
    await app.start()
    assert [await app.node.read([it]) for it in ("total", "kept", "doubled")] == [120, 120, 240]
    app.module.RATES["tea"] = 3
    assert await app.node.read(["total"]) == 360
    assert app.in_threads == ["total", "total"]
    assert not any("kept() stays" in each for each in logged_texts)


@pytest_twisted.ensureDeferred
async def test_a_query_runs_again_if_other_code_changes_its_variable_meanwhile(app):
    await app.start()
    total = app.node.read(["total", {"pause": 0.015}])
    running = app.node.context.extension.isolation.threads.running
    for rate in (2, 3):
        await until(lambda count=rate - 1: len(app.in_threads) == count)
        await until(lambda: any(each.seconds > 0.1 for each in list(running)))
        app.module.RATES["tea"] = rate
    assert await total == 360
    assert "reads RATES, which other code keeps changing" in await app.problem("blocking-query")


@pytest_twisted.ensureDeferred
async def test_one_method_leaves_a_thread_to_the_others(app):
    await app.start()
    reports = [app.report("1", waits=True) for _ in range(6)]
    await until(lambda: len(app.module.BEGUN) >= 3)
    assert await app.node.read(["total"]) == 120
    assert app.in_threads == ["report"] * 3 + ["total"]
    app.module.GO.set()
    assert await gatherResults(reports) == [1] * 6


@pytest.mark.parametrize(("kind", "method"), [("write", "do"), ("read", "see")])
@pytest_twisted.ensureDeferred
async def test_a_call_that_keeps_hanging_is_paused(app, kind, method):
    await app.start()
    call, request = getattr(app.node, kind), [method, {"code": "BEGUN.append(1) or hang()"}]
    for _ in range(20):
        if "it has not run" in str(error := await outcome(call(request, 0.5))):
            break
    assert (error.reason, len(app.module.BEGUN)) == ("too-long", 2)
    assert await call([method, {"code": "1"}]) is None
    assert f"{method}(): calls with the same arguments" in await app.problem("paused-calls")


@pytest_twisted.ensureDeferred
async def test_a_timer_that_only_adds_rows_is_interrupted_and_completes_later(app, logged_texts):
    await app.start()
    code = "for key in range(200, 400): self.cents[key] = 1; self.cents[key] += 1; sleep(0.008)"
    await app.do(f"self.start_timer('fill', 0, self.do, {code!r})")
    while await app.node.read(["total", {"pause": 0}]) != 520:
        await app.node.read(["forecast"])
    assert any(each.startswith("The timer do() was interrupted") for each in logged_texts)


@pytest_twisted.ensureDeferred
async def test_a_query_that_gives_its_object_to_further_threads_stays_in_the_reactor(app):
    await app.start()
    code = "sum(ThreadPoolExecutor(1).map(self.cents.get, (0, 1)))"
    assert [await app.report(code) for _ in range(2)] == [2, 2]
    assert app.module.BEGUN == ["raft report", "MainThread", "MainThread"]


@pytest_twisted.ensureDeferred
async def test_a_long_query_with_a_bug_does_not_block_the_reactor(app):
    await app.start()
    assert isinstance(await outcome(app.report("1 / 0")), CommandFailed)
    assert app.module.BEGUN == ["raft report"]


@pytest_twisted.ensureDeferred
async def test_threads_can_be_turned_off(app):
    await app.start(bounds=Bounds(long_queries=0))
    assert await app.report("1") == 1
    assert app.module.BEGUN == ["MainThread"]


CACHING = """
    def slowly(self):
        return (sleep(0.001) or key for key in self.cents)

    @query
    def cached(self) -> int:
        {}

import functools, types
CACHE, HOLDER, STAMP = {{}}, types.SimpleNamespace(total=0), None
shared = functools.cache(lambda: [])
def register(key): CACHE[key] = 1
def size(): return len(CACHE)
class Rest(App):
"""


@pytest.mark.parametrize(
    "body",
    [
        "(own := self._cache) or own.update((it, 1) for it in self.slowly()); return len(own)",
        "global STAMP; STAMP = (STAMP or 0) + 1; return STAMP * len([*self.slowly()])",
        "for _ in self.slowly(): HOLDER.total += 1\n        return HOLDER.total",
        "size() or [register(it) for it in self.slowly()]; return size()",
        "shared() or shared().extend(self.slowly()); return len(shared())",
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_query_never_leaves_its_cache_half_full(app, body, logged_texts):
    app.module.DATABASE.close()
    app.module = module_of(SOURCE + CACHING.format(body), keeps_source=True)
    app.module.App = app.module.Rest
    await app.start()
    assert await app.node.read(["cached"]) == 120
    assert any("cached() stays" in it and "@query(thread=True)" in it for it in logged_texts)
    assert "because it might change" in await app.problem("blocking-query")


@pytest_twisted.ensureDeferred
async def test_a_bad_query_does_not_fail_the_others_of_its_batch(app):
    await app.start()
    client = RaftClient([app.nodes.member(app.node).client_address], timeout_seconds=2)
    hung, sound = (client.read(["report", {"code": "1", "waits": it}]) for it in (True, False))
    await client.read(["see", {"code": "1"}])
    assert not hung.called
    assert ((await outcome(hung)).reason, await sound) == ("too-long", 1)
    await client.close()


@pytest_twisted.ensureDeferred
async def test_an_error_tracker_can_show_the_variables_of_the_frames_around_a_call(app):
    def longest():
        frames = [it for it, _ in traceback.walk_stack(None) if package_of(it) == "raft"]
        return max(len(repr(each)) for it in frames for each in list(it.f_locals.values()))

    app.module.longest = longest
    await app.start()
    await app.do("SEEN.append(longest())")
    await app.node.read(["see", {"code": "longest()"}])
    assert max(app.module.SEEN) < 100_000


@pytest_twisted.ensureDeferred
async def test_the_answer_of_a_long_query_is_limited_only_for_a_client(app, monkeypatch):
    monkeypatch.setattr(encoding, "LARGEST_ANSWER_BYTES", 10_000)
    await app.start()
    request = ["report", {"code": "bytes(10_000)"}]
    assert await app.node.read(request) == bytes(10_000)
    client = RaftClient([app.nodes.member(app.node).client_address])
    assert (await outcome(client.read(request))).reason == "too-large"
    await client.close()
