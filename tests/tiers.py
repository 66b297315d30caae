"""The three tiers of tests. `tests/conftest.py` loads this module as a plugin.

quick   `tox`: what takes under 50 ms and needs no real clock, and the tests of the sentinels.
CI      `.ci/run`: every test that is not marked `deep`.
deep    `tox -m deep`: also all seeds, models, crash states and injected bugs.

A test is quick unless it has another mark, returns a Deferred to the real reactor, or is listed in
`not_quick.txt`. `pytest --update-tiers` measures the tests and rewrites that list.
`python -m tests.tiers` runs the quick tier.
"""

import os
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from pathlib import Path

import pytest

from tests.mutants.sentinels import SENTINELS

TESTS = Path(__file__).parent
LIST = TESTS / "not_quick.txt"
QUICK_SECONDS = 0.05
OTHER_TIERS = {"deep", "integration", "slow"}
PROCESSES = 3
"""The shares of the files differ in duration, so two processes would leave a core idle."""
FAILOVER = "integration/test_failover.py"

_measured = defaultdict(list)
_used_clock = set()


def ci_and_deep(values, in_ci):
    """Return `values` as parameters, of which only the first `in_ci` run outside the deep tier."""
    return [
        pytest.param(value, marks=() if at < in_ci else pytest.mark.deep)
        for at, value in enumerate(values)
    ]


def function_of(item):
    return item.nodeid.partition("[")[0]


def pytest_addoption(parser):
    parser.addoption("--deep", action="store_true", help="also run the tests that are marked deep")
    parser.addoption("--update-tiers", action="store_true", help=f"rewrite tests/{LIST.name}")


def may_be_quick(item):
    marks = {mark.name for mark in item.iter_markers()}
    has_reactor = hasattr(item.obj, "_pytest_twisted_mark")
    return not (marks & OTHER_TIERS or has_reactor or hasattr(item.obj, "hypothesis"))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Mark the quick tests, and leave out the deep ones unless they are asked for."""
    if config.getoption("--update-tiers"):
        items[:] = filter(may_be_quick, items)
        return
    listed = set(LIST.read_text().split())
    for item in items:
        if may_be_quick(item) and function_of(item) not in listed:
            item.add_marker("quick")
    if not (config.getoption("--deep") or "deep" in config.getoption("-m")):
        deep = [item for item in items if item.get_closest_marker("deep")]
        config.hook.pytest_deselected(items=deep)
        items[:] = [item for item in items if not item.get_closest_marker("deep")]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """Fail a quick test that waits for the real clock, because a loaded host would break it."""
    from twisted.internet import reactor

    is_measuring = item.config.getoption("--update-tiers")
    if not (is_measuring or (item.config.getoption("-m") == "quick" and may_be_quick(item))):
        return (yield)
    waits = []

    def noting(function):
        def wait(seconds, *arguments, **named):
            # Threads of earlier tests may still be polling, and `subprocess` polls for an exit.
            is_own = threading.current_thread() is threading.main_thread()
            if is_own and sys._getframe(1).f_globals["__name__"] != "subprocess":
                waits.append(seconds)
            return function(seconds, *arguments, **named)

        return wait

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "sleep", noting(time.sleep))
        patch.setattr(type(reactor), "callLater", staticmethod(noting(reactor.callLater)))
        result = yield
    if any(waits):
        _used_clock.add(function_of(item))
        if not is_measuring:
            pytest.fail("a quick test must not wait for the real clock; mark it `integration`")
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    began = time.perf_counter()
    result = yield
    _measured[function_of(item)].append(time.perf_counter() - began)
    return result


def pytest_sessionfinish(session):
    if not session.config.getoption("--update-tiers"):
        return
    sentinels = {each.killer.partition("[")[0] for each in SENTINELS}
    long = {name for name, times in _measured.items() if sum(times) / len(times) > QUICK_SECONDS}
    is_partial = session.config.args_source is pytest.Config.ArgsSource.ARGS
    kept = set(LIST.read_text().split()) - _measured.keys() if is_partial else set()
    names = kept | (long - sentinels) | _used_clock
    LIST.write_text("".join(f"{name}\n" for name in sorted(names)))


def run_quick(arguments):
    """Run the quick tier in processes that each collect other files; return the exit code."""
    files = [each for each in sorted(TESTS.rglob("test_*.py")) if each.parent.name != "integration"]
    files.insert(0, TESTS / FAILOVER)
    runs = []
    for number in range(PROCESSES):
        output = tempfile.TemporaryFile()  # noqa: SIM115
        paths = map(os.path.relpath, files[number::PROCESSES])
        command = [sys.executable, "-m", "pytest", "-q", "-m", "quick", *arguments, *paths]
        runs.append((subprocess.Popen(command, stdout=output, stderr=output), output))
    for process, output in runs:
        process.wait()
        output.seek(0)
        sys.stdout.buffer.write(output.read())
        sys.stdout.flush()
    codes = {process.returncode for process, _ in runs}
    if len(codes) > 1:
        codes.discard(pytest.ExitCode.NO_TESTS_COLLECTED)
    return max(codes, key=abs)


if __name__ == "__main__":
    sys.exit(run_quick(sys.argv[1:]))
