"""Give every test a deadline and cheap node processes, and let none leave a mess behind.

The reactor is imported inside functions only: this file is read before pytest-twisted
installs the one that `--reactor` names.
"""

from __future__ import annotations

import ctypes
import functools
import gc
import inspect
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.logger import formatEvent, globalLogPublisher
from twisted.python.failure import Failure

pytest_plugins = ["tests.tiers"]

DEADLINE_SECONDS = 10.0
CLOSING_TURNS = 100
FORK_SERVERS = 3
"""Each has its own hash seed, and the nodes of a cluster are forked from different ones."""
READ_AFTER_IMPORTS = ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE", "PYTEST_", "RAFT_")
"""The prefixes of the variables in which a forked node may differ from its fork server."""
PR_SET_CHILD_SUBREAPER = 36


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--no-fork", action="store_true", help="start each node as a new program")


def pytest_configure(config: pytest.Config) -> None:
    """Declare a marker, and let no test find the clusters of the person who runs it."""
    config.addinivalue_line("markers", "no_fork: the start of a node's program is the subject")
    names = "ENDPOINTS CONFIG CONTEXT TIMEOUT JSON ALLOW_PLAINTEXT CERTIFICATE KEY AUTHORITIES"
    for name in (*names.split(), "TOKEN_FILE"):
        os.environ.pop(f"RAFT_{name}", None)
    os.environ["RAFT_CONTEXTS_FILE"] = os.path.join(os.devnull, "contexts.toml")


def pytest_sessionstart() -> None:
    """Let child processes receive the signals that a background job or `nohup` ignores.

    An ignored signal stays ignored across exec, but a handled one returns to its default.
    """
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


def pytest_collection_finish(session: pytest.Session) -> None:
    """Set aside all that collecting made, so that a collection after each test is cheap."""
    gc.collect()
    gc.freeze()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the sums of what the tests counted, over all processes of the run."""
    sums: dict[str, int] = {}
    for report in terminalreporter.stats.get("passed", []):
        for name, value in getattr(report, "user_properties", ()):
            if isinstance(value, int):
                sums[name] = sums.get(name, 0) + value
    for name, total in sorted(sums.items()):
        terminalreporter.write_line(f"{name}: {total:,}")


def waiting_at(coroutine: Any) -> str:
    """Return file and line of the innermost coroutine that `coroutine` waits in."""
    line = "an unknown line"
    while getattr(coroutine, "cr_frame", None) is not None:
        frame = coroutine.cr_frame
        line = f"{frame.f_code.co_filename}:{frame.f_lineno}"
        coroutine = coroutine.cr_await
    return line


def with_deadline(test: Callable[..., Any], seconds: float) -> Callable[..., Any]:
    """Wrap `test`: what it waits for is cancelled after `seconds`, and the test fails."""
    from twisted.internet import reactor

    @functools.wraps(test)
    def timed(*args: Any, **kwargs: Any) -> Any:
        outcome = test(*args, **kwargs)
        coroutine = outcome if inspect.iscoroutine(outcome) else None
        if coroutine is not None:
            outcome = Deferred.fromCoroutine(coroutine)
        if not isinstance(outcome, Deferred):
            return outcome
        expired_at: list[str] = []

        def expire() -> None:
            expired_at.append(waiting_at(coroutine))
            outcome.cancel()

        timer = reactor.callLater(seconds, expire)

        def finish(value: object) -> object:
            if timer.active():
                timer.cancel()
            if expired_at:
                raise AssertionError(
                    f"the test passed its deadline of {seconds} s, waiting at {expired_at[0]}"
                )
            return value

        return outcome.addBoth(finish)

    # pytest-twisted takes what a test of this kind returns as it is, a Deferred included.
    timed._pytest_twisted_mark = "inline_callbacks_test"  # type: ignore[attr-defined]
    return timed


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Run each test under its deadline; under hypothesis, each example."""
    mark = pyfuncitem.get_closest_marker("deadline")
    seconds = float(mark.args[0]) if mark else DEADLINE_SECONDS
    examples = getattr(pyfuncitem.obj, "hypothesis", None)
    test = examples.inner_test if examples else pyfuncitem.obj
    timed = with_deadline(test, seconds)
    if examples:
        examples.inner_test = timed
    else:
        pyfuncitem.obj = timed
    try:
        return (yield)
    finally:
        if examples:
            examples.inner_test = test
        else:
            pyfuncitem.obj = test


class LoggedErrors(list[Failure]):
    """The failures logged during one test."""

    def flush(self, *types: type[BaseException]) -> list[Failure]:
        """Remove and return those of `types`, or all: the test expected them."""
        expected = [failure for failure in self if not types or failure.check(*types)]
        self[:] = [failure for failure in self if failure not in expected]
        return expected


@pytest.fixture(autouse=True)
def logged_errors() -> Iterator[LoggedErrors]:
    """Fail a test after which a logged failure is left, such as a Deferred's that nobody took."""
    seen = LoggedErrors()

    def observe(event: dict[str, Any]) -> None:
        if event.get("log_failure") is not None:
            seen.append(event["log_failure"])

    globalLogPublisher.addObserver(observe)
    try:
        yield seen
        # A Deferred in a cycle reports its failure only when it is collected.
        gc.collect()
        # What has survived, such as caches and imports, would slow every later collection.
        gc.freeze()
    finally:
        globalLogPublisher.removeObserver(observe)
    texts = "\n".join(failure.getTraceback() for failure in seen)
    assert not seen, f"failures were logged and not flushed:\n{texts}"


@pytest.fixture
def logged_texts() -> Iterator[list[str]]:
    """Collect each line that is logged, as it reads."""
    heard: list[str] = []

    def observe(event: dict[str, Any]) -> None:
        heard.append(formatEvent(event))

    globalLogPublisher.addObserver(observe)
    yield heard
    globalLogPublisher.removeObserver(observe)


def selectables(reactor: Any) -> set[Any]:
    """Return the sockets and files that `reactor` watches, without its own."""
    own = getattr(reactor, "_internalReaders", set())
    return {each for each in (*reactor.getReaders(), *reactor.getWriters()) if each not in own}


@pytest.fixture(autouse=True)
def clean_reactor() -> Iterator[None]:
    """Fail a test that leaves delayed calls or sockets in the reactor."""
    from twisted.internet import reactor

    calls_before = set(reactor.getDelayedCalls())
    selectables_before = selectables(reactor)
    yield
    left = selectables(reactor) - selectables_before
    for _ in range(CLOSING_TURNS):
        calls = set(reactor.getDelayedCalls()) - calls_before
        if not left and all(call.getTime() > reactor.seconds() for call in calls):
            break
        # A connection that was closed is gone some turns later, and so is a call that is due.
        pytest_twisted.blockon(deferLater(reactor, 0.002, lambda: None))
        left = selectables(reactor) - selectables_before
    calls = [call for call in reactor.getDelayedCalls() if call not in calls_before]
    # A cancelled call no longer says what it would have called.
    described = repr(calls)
    for call in calls:
        call.cancel()
    assert not calls, f"delayed calls are left: {described}"
    assert not left, f"sockets are left open: {left}"


def serve_forks() -> None:
    """Import what a node needs, and then fork a `twistd` for each line of the standard input.

    The source of this function is the whole program of a fork server.
    """
    import ctypes
    import gc
    import json
    import os
    import signal
    import sys
    import time

    from twisted.scripts.twistd import run

    for name in ("tap", "node.service", "ops.http", "machines.kv"):
        __import__(f"raft.{name}")
    assert "twisted.internet.reactor" not in sys.modules, "forks would share the reactor"
    gc.freeze()
    parent, base_path = os.getppid(), list(sys.path)
    while (line := sys.stdin.readline()) and os.fork():
        os.wait()
        os.write(1, b"\n")
    if not line:
        os._exit(0)
    # The process in between ends at once, and the test's process adopts the node.
    between = os.getpid()
    if pid := os.fork():
        os.write(1, b"%d" % pid)
        os._exit(0)
    os.setsid()
    while os.getppid() == between:
        time.sleep(0.001)
    ctypes.CDLL(None).prctl(1, signal.SIGKILL, 0, 0, 0)  # PR_SET_PDEATHSIG
    if os.getppid() != parent:
        os._exit(1)
    sys.argv, log_path, paths, environment = json.loads(line)
    null, log = os.open(os.devnull, os.O_RDONLY), os.open(log_path, os.O_WRONLY | os.O_APPEND)
    for number, source in enumerate((null, log, log)):
        os.dup2(source, number)
    os.close(null)
    os.close(log)
    os.chdir(os.path.dirname(log_path))
    os.environ.clear()
    os.environ.update(environment)
    sys.path[:] = dict.fromkeys([*paths, *base_path])
    sys.dont_write_bytecode = bool(environment.get("PYTHONDONTWRITEBYTECODE"))
    run()


class ForkedNode(subprocess.Popen[bytes]):
    """A child of this process that a fork server has made."""

    def __init__(self, server: subprocess.Popen[bytes], request: list[Any]) -> None:
        self._server, self._request = server, json.dumps(request).encode()
        super().__init__(request[0])

    def _execute_child(self, *_: object) -> None:
        prctl = ctypes.CDLL(None).prctl
        prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            self._server.stdin.write(self._request + b"\n")
            self._server.stdin.flush()
            answer = self._server.stdout.readline()
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
        assert answer.strip(), "the fork server has failed; run with --no-fork to see why"
        self.pid, self._child_created = int(answer), True


class ForkServers:
    """Starts the nodes of a `ProcessCluster` without their imports, which take 80 % of a start.

    A node with another program, limits or environment is started as a new program.
    """

    def __init__(self) -> None:
        from raft.testing import processes

        self.execute, self.twistd = processes.start_process, processes.twistd()
        self.root = Path(processes.__file__).parents[2]
        self.environment = self.fixed_variables()
        self.servers: list[subprocess.Popen[bytes]] = []
        self.lock = threading.Lock()

    @staticmethod
    def fixed_variables() -> dict[str, str]:
        return {k: v for k, v in os.environ.items() if not k.startswith(READ_AFTER_IMPORTS)}

    def start_process(self, command: list[str], log_path: Path, limits: Any = None) -> Any:
        entries = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
        paths = [Path(each).absolute() for each in entries]
        others = (path for path in paths if path != self.root)
        if (
            limits is not None
            or command[: len(self.twistd)] != self.twistd
            or self.fixed_variables() != self.environment
            or any(
                (path / name).exists() for path in others for name in ("raft", "sitecustomize.py")
            )
        ):
            return self.execute(command, log_path, limits)
        log_path.touch()
        words = ["twistd", *command[len(self.twistd) :]]
        request = [words, str(log_path.absolute()), list(map(str, paths)), dict(os.environ)]
        with self.lock:
            # All start together, so that no later node has to wait for one.
            self.servers = self.servers or [self.new_server() for _ in range(FORK_SERVERS)]
            return ForkedNode(self.servers[sum(log_path.name.encode()) % FORK_SERVERS], request)

    def new_server(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [sys.executable, "-P", "-c", f"{inspect.getsource(serve_forks)}\nserve_forks()"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=self.environment | {"PYTHONPATH": str(self.root)},
            start_new_session=True,
        )

    def close(self) -> None:
        for server in self.servers:
            with server:
                server.kill()


@functools.cache
def fork_servers(config: pytest.Config) -> ForkServers:
    servers = ForkServers()
    config.add_cleanup(servers.close)
    return servers


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Fork the node processes of integration tests outside the quick tier, on Linux."""
    marks = {mark.name for mark in item.iter_markers()}
    is_off = item.config.getoption("--no-fork") or marks & {"no_fork", "quick"}
    if is_off or sys.platform != "linux" or "integration" not in marks:
        return (yield)
    with pytest.MonkeyPatch.context() as patch:
        start = fork_servers(item.config).start_process
        patch.setattr("raft.testing.processes.start_process", start)
        return (yield)
