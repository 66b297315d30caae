"""twistd raft: read the options, check the file, assemble the node.

This is the one module that knows all rooms. `makeService` only parses and checks; whatever
opens, locks or listens waits for `startService`, which twistd calls after it has forked and
dropped its privileges.

How a node ends: a wrong file ends twistd before anything starts; a failure while starting,
or later, goes through `fatal`. In each case one line says why, and the exit code is 1.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import importlib
import os
import resource
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, cast

from twisted.application.service import IService, MultiService
from twisted.internet.error import ReactorNotRunning
from twisted.internet.interfaces import IReactorCore, IReactorTime
from twisted.logger import ILogObserver, LogEvent, Logger, globalLogPublisher
from twisted.python import usage
from twisted.python.components import Componentized
from twisted.python.failure import Failure

from raft.codec import Codec, codec_of
from raft.config import LimitsTable, NodeConfig, make_machine, read_config
from raft.config.own_names import check_own_names
from raft.core.server import Options as ServerOptions
from raft.errors import BadConfiguration, RaftError
from raft.formats.records import SessionLimits
from raft.node.bounds import Bounds
from raft.node.service import RaftService
from raft.node.settings import NodeSettings
from raft.ops.process_log import ProcessLog, check_open_files
from raft.ops.process_usage import out_of_memory, own_usage
from raft.ops.supervisor import Supervisor
from raft.runtime.allocator import reuse_large_buffers
from raft.runtime.clock import elapsed_seconds
from raft.runtime.monotonic_reactor import monotonic_reactor
from raft.runtime.stop_signals import defer_stop_signals
from raft.runtime.twisted_internals import drop_log_prefixes
from raft.transport.server.listener import OTHER_FILES, ClientLimits, most_connections

FAILED_EXIT_CODE = 1
OPEN_FILES = 16_384
"""How many files and connections a node's process asks for: more than all its bounds allow."""
MACOS_OPEN_FILES = 10_240
"""macOS may refuse a higher limit than its OPEN_MAX, even if the hard limit is infinite."""
RESERVE_BYTES = 8 << 20
"""Address space that a node frees when it has run out of memory, to be able to say so."""
KEPT_BYTES = 32 << 20
"""How much of its freed memory a process may keep."""

_log = Logger()


class Options(usage.Options):
    """The options of `twistd raft`; all else stands in the file."""

    synopsis = "--config node.toml"
    longdesc = (
        "Run one node of a replicated state machine. `raft init` writes its file; "
        "docs/reference/configuration.md explains every key."
    )
    optParameters: ClassVar = [["config", "c", None, "The node's configuration file."]]
    optFlags: ClassVar = [
        [
            "hold",
            None,
            "Vote and replicate, but apply nothing, for `raft skip`; see docs/howto/skip.md.",
        ]
    ]

    if TYPE_CHECKING:  # Twisted does not annotate these, so strict programs could not call them.

        def __init__(self) -> None: ...

        def parseOptions(self, options: Sequence[str] | None = None) -> None:
            """Read the words of a command line."""

    def postOptions(self) -> None:
        """Refuse to go on without a file."""
        if not self["config"]:
            raise usage.UsageError("--config is missing; give the node's file: -c node.toml")
        parent: Any = self.parent or {}
        forget_own_number(parent.get("pidfile") or "")


def forget_own_number(pidfile: str) -> None:
    """Remove a pid file that names this very process.

    A container that was killed left it, and numbers its processes anew. twistd would take its own
    number for another server that runs, and never start again.
    """
    with contextlib.suppress(OSError, ValueError):
        if pidfile and int(Path(pidfile).read_text()) == os.getpid():
            os.unlink(pidfile)


class NodeProcess(MultiService):
    """The process around one node: a node that cannot start ends the process, in one line."""

    def __init__(
        self, config: NodeConfig, reactor: Any, daemonized: bool = False, hold: bool = False
    ) -> None:
        """Assemble the node of `config`, to run in `reactor`.

        `daemonized` says that twistd's parent process waits to hear of an error; `hold` that the
        machine is to apply nothing.
        """
        super().__init__()  # type: ignore[no-untyped-call]
        self._config = config
        self._reactor = reactor
        self._terminal: int | None = None
        """A copy of standard error, which twistd closes when it forks; open until the start."""
        if daemonized:
            with contextlib.suppress(OSError):
                self._terminal = os.dup(2)
        self._daemonized = daemonized
        self._failed = False
        self._reserve = bytes(RESERVE_BYTES)
        self.node = make_node(config, reactor, hold=hold)
        self.node.usage = own_usage
        if config.listen.http:
            # After --uid or --chroot, Python's files may be out of reach.
            importlib.import_module("raft.ops.http")
        if config.listen.http_api:
            importlib.import_module("raft.ops.api.server")
        self.node.setServiceParent(self)
        self.node.ended.addCallback(self._ended)
        self.log: ProcessLog | None = None
        self._supervisor = Supervisor(reactor, self.node.unready)

    def setServiceParent(self, parent: Any) -> None:
        """Join twistd's application, and give it this process's log."""
        super().setServiceParent(parent)  # type: ignore[no-untyped-call]
        if self.log is not None and isinstance(parent, Componentized):
            parent.setComponent(ILogObserver, self.log)

    def stopService(self) -> Any:
        """Hand the leadership over, answer what is pending, and close everything."""
        self._supervisor.stop()
        globalLogPublisher.removeObserver(cast("ILogObserver", self._logged))
        return super().stopService()  # type: ignore[no-untyped-call]

    def _take_signals(self) -> None:
        later, had_terminal = self._reactor.callFromThread, os.isatty(1)
        signal.signal(signal.SIGHUP, lambda *_: later(self._hung_up, had_terminal))
        if self.log is not None and (file := self.log.file) is not None:
            signal.signal(signal.SIGUSR1, lambda *_: later(file.rotate))

    def _hung_up(self, had_terminal: bool) -> None:
        if had_terminal and not os.isatty(1):
            # The terminal was closed, and the node ends with it.
            signal.raise_signal(signal.SIGTERM)
            return
        # The log file follows its path by itself, with the next line.
        _log.info("SIGHUP: reloading certificates and reopening the log file, if there are any")
        if self.node.tls is not None:
            self.node.tls.reload()

    def _ended(self, error: BaseException | None) -> None:
        """A node that stopped for a reason of its own takes its process with it."""
        if error is not None:
            self._fail(error)

    def startService(self) -> None:
        """Start the node; let no traceback of a foreseen failure reach the operator."""
        self._take_signals()
        wanted = self.node.settings.client_limits.connections
        check_open_files(most_connections(self._reactor, wanted) + OTHER_FILES)
        if self.log is not None:
            self.log.check()
        for warning in self._config.warnings:
            _log.warn("{path}: {warning}", path=str(self._config.path), warning=warning)
        try:
            super().startService()  # type: ignore[no-untyped-call]
        except (RaftError, OSError) as error:
            if self._daemonized:
                _log.critical("The node does not start: {reason}", reason=str(error))
                self._leave_terminal(f"{self._config.path}: {error}")
                # twistd's parent prints about 80 characters of this, and exits with 1.
                raise RuntimeError("the node does not start") from None
            self._fail(error)
        else:
            # Looking up a name takes a thread, and twistd may fork until the reactor runs.
            self._reactor.callWhenRunning(
                check_own_names, self._config, monotonic_reactor(self._reactor)
            )
            self._reactor.callWhenRunning(self._supervisor.watch)
            globalLogPublisher.addObserver(cast("ILogObserver", self._logged))
            settle_heap()
            keep_freed_memory()
        finally:
            self._leave_terminal()

    def _leave_terminal(self, message: str = "") -> None:
        """Close a daemon's copy of standard error, after writing `message` if there is one."""
        terminal, self._terminal = self._terminal, None
        if terminal is not None:
            line = f"raft: {' '.join(message.split())}\n" if message else ""
            with contextlib.suppress(OSError), open(terminal, "wb") as stream:
                stream.write(line.encode(errors="backslashreplace"))

    def _logged(self, event: LogEvent) -> None:
        """End the process at a MemoryError that Twisted has caught: it may have broken anything."""
        # The reactor logs through `twisted.python.log`, which has the second key.
        failure = event.get("log_failure", event.get("failure"))
        if isinstance(failure, Failure) and failure.check(MemoryError):
            self._reserve = b""
            self._reactor.callFromThread(self._fail, out_of_memory())

    def _fail(self, error: BaseException) -> None:
        """End the process, once: a node that cannot start may tell it in two ways."""
        if not self._failed:
            self._failed, self._reserve = True, b""
            fatal(self._reactor, f"{self._config.path}: {error}")


def session_limits_of(limits: LimitsTable) -> SessionLimits:
    """Return what sessions are bounded by, as a registration carries it."""
    return SessionLimits(
        timeout_us=round(limits.session_timeout * 1_000_000),
        sessions=limits.sessions,
        results=limits.session_results,
        results_bytes=limits.session_result_bytes,
    )


def settings_of(config: NodeConfig, hold: bool = False) -> NodeSettings:
    """Return what `config` tells a node, which may have to hold its machine."""
    timings, limits, listen = config.timings, config.limits, config.listen
    return NodeSettings(
        id=config.node.id,
        data_directory=str(config.node.data_directory),
        peer_endpoint=listen.peers,
        client_endpoint=listen.clients,
        http_endpoint=listen.http or "",
        http_hosts=listen.http_hosts,
        http_api=listen.http_api,
        peer_address=config.advertise.peers,
        first_members=config.first_configuration.members,
        cluster_id=config.cluster_id or "",
        forward=config.node.forward,
        allow_plaintext=listen.allow_plaintext,
        timeout_seconds=timings.request_timeout,
        tls=config.credentials,
        keys=config.read_keys(),
        hold=hold,
        cluster_name=config.node.cluster,
        slow_disk_seconds=timings.slow_disk,
        slow_reactor_seconds=timings.slow_reactor,
        segment_size_bytes=limits.segment_bytes,
        repair=config.node.repair,
        upgrades=config.node.upgrades,
        options=ServerOptions(**config.arguments_for(ServerOptions)),
        bounds=Bounds(queued_bytes=limits.uncommitted_bytes, **config.arguments_for(Bounds)),
        session_limits=session_limits_of(limits),
        client_limits=ClientLimits(timeout_seconds=timings.request_timeout),
    )


def make_node(
    config: NodeConfig | str | os.PathLike[str],
    reactor: Any = None,
    machine: object = None,
    *,
    hold: bool = False,
    codec: Codec | None = None,
) -> RaftService:
    """Assemble the node of a configuration file. It opens nothing until its service starts.

    Args:
        config: the file's path, or what `raft.config.read_config` made of it.
        reactor: the global one by default.
        machine: a state machine in its initial state, in place of the class that the file names.
        hold: apply nothing; see `NodeSettings.hold`.
        codec: by default the machine's `codec`, or plain values. If both it and the file set a
            limit for commands, the smaller one applies.

    Raises:
        BadConfiguration: the file or the machine is wrong.
    """
    if reactor is not None and not hasattr(reactor, "callLater"):
        raise BadConfiguration(
            f"the second argument is the reactor; write machine={type(reactor).__name__}(...)"
        )
    if not isinstance(config, NodeConfig):
        config = read_config(config)
        for warning in config.warnings:
            _log.warn("{path}: {warning}", path=str(config.path), warning=warning)
    if machine is None:
        machine = make_machine(config)
    return RaftService(
        settings_of(config, hold),
        machine,
        reactor=reactor,
        codec=config.limited(codec_of(machine, codec)),
    )


def makeService(options: Options) -> IService:
    """Check the file and return the service that twistd will start."""
    # Importing it installs it, so it waits until twistd has chosen one.
    from twisted.internet import reactor

    use_monotonic_time(reactor)
    drop_log_prefixes()
    defer_stop_signals(reactor)
    try:
        config = read_config(options["config"])
        # `twist` has no such option and never leaves its terminal.
        parent: Any = options.parent or {}
        daemonized = not parent.get("nodaemon", True)
        node = NodeProcess(config, reactor, daemonized, bool(options["hold"]))
        node.log = _log_of(parent)
    except BadConfiguration as error:
        refuse(str(error))
    allow_open_files()
    reuse_large_buffers()
    return cast(IService, node)


def _log_of(twistd: Mapping[str, Any]) -> ProcessLog | None:
    """Return the log that twistd's options ask for; None leaves the matter to twistd."""
    if "logfile" not in twistd or twistd["logger"]:
        return None
    stays = twistd["nodaemon"] or twistd["debug"]
    path = twistd["logfile"] or ("-" if stays else "twistd.log")
    if path == "-" and not stays:
        return None
    return ProcessLog(path, twistd["prefix"] if twistd["syslog"] else None)


def use_monotonic_time(reactor: Any) -> None:
    """Let `reactor` keep time by `elapsed_seconds`, so that a wall clock's step moves nothing.

    Twisted's reactors keep wall time: set an hour forward, every election timeout of every
    node would pass at once. A delayed call keeps the time at which it was made, so the clock is
    changed only while there is none; if there is one, the clock stays.
    """
    if not IReactorTime(reactor).getDelayedCalls():
        reactor.seconds = elapsed_seconds


def allow_open_files() -> None:
    """Raise this process's own limit of open files, as far as its hard limit lets it.

    The usual 1,024 is less than the connections a node accepts, so that clients alone could take
    them all; a log that finds none for its next segment stops its node.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    unlimited = resource.RLIM_INFINITY
    wanted = OPEN_FILES if hard == unlimited else min(hard, OPEN_FILES)
    for limit in (wanted, min(wanted, MACOS_OPEN_FILES)):
        with contextlib.suppress(ValueError, OSError):
            if soft != unlimited and soft < limit:
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return


def settle_heap() -> None:
    """Take what the process holds by now out of the garbage collector's sight.

    Modules, and the state that was restored, stay to the end. Every full collection would walk
    over them again, in one piece: some 30 ms for the modules alone, a second for a few
    million lists. Reference counts still free what is dropped.
    """
    gc.collect()
    gc.freeze()


def keep_freed_memory() -> None:
    """Let glibc keep what large values leave free, in place of giving it back each time.

    It gives back what exceeds twice the largest block that was mapped and freed so far, and each
    page of a new value is then a fault: a tenth of what a value of 1 MiB costs a node. So one block
    is mapped and freed; no page of it is touched. Other allocators take no notice.
    """
    bytes(KEPT_BYTES // 2)


def fatal(
    reactor: Any, message: str, at_exit: Callable[[Callable[[], None]], object] = atexit.register
) -> None:
    """Stop the reactor in good order, and let the process then end with exit code 1.

    `reactor.stop()` alone would end with 0, and SystemExit is swallowed by the reactor. What
    runs before the interpreter ends (services stopped, the pid file removed) still runs.
    `message` becomes one line on standard error and one in the log.
    """
    line = " ".join(message.split())
    _log.critical("The node ends: {reason}", reason=line)
    # twistd has put its log in place of `sys.stderr`.
    print(f"raft: {line}", file=sys.__stderr__)
    at_exit(_leave)
    core = cast(IReactorCore, reactor)
    if core.running:
        # A signal may have stopped it already.
        with contextlib.suppress(ReactorNotRunning):
            core.stop()
    else:
        core.callWhenRunning(core.stop)


def refuse(message: str) -> NoReturn:
    """End the process before anything was started: one line, exit code 1."""
    raise SystemExit(f"raft: {' '.join(message.split())}")


def _leave() -> None:
    for stream in (sys.__stdout__, sys.__stderr__):
        if stream is not None:
            stream.flush()
    os._exit(FAILED_EXIT_CODE)
