"""raft replay: run a stopped node's snapshot and log through the installed code."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, redirect_stdout
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from attrs import frozen

from raft.cli.cluster_options import NODE_FILE, json_option
from raft.cli.exit_codes import BadInput, VerdictCommand
from raft.cli.json_output import from_json
from raft.cli.key_options import key_options
from raft.cli.progress import progress
from raft.cli.replay_report import Replayed, print_traceback
from raft.cli.write_read import text_of
from raft.codec import ANY_SIZE, Codec, codec_of
from raft.config import NodeConfig
from raft.config.machines import as_machine, load_machine
from raft.config.parsing import read_tables
from raft.errors import BadConfiguration, RaftError
from raft.formats.backup_file import BackupMeta, BackupWriter, encode_meta
from raft.interfaces import IOnDiskStateMachine, SnapshotMeta
from raft.replay import run
from raft.replay.recording import FORMAT_VERSION, Header, Recording, RecordingWriter
from raft.replay.source import Source
from raft.replica.versions import VersionRetired
from raft.security.keys import NO_KEYS, Keyring
from raft.storage.repair.inspection import stopped_log

REPEAT_SECONDS: Final = 1.0
"""A second signal within this time is ignored, so that it cannot interrupt the cleanup."""

_FILE: Final = click.Path(dir_okay=False)


@frozen
class _Request:
    """The parsed command line of `raft replay`."""

    directory: str | None
    config: Path | None
    machine: str | None
    first: int | None
    last: int | None
    query: str | None
    migrate: bool
    save: str | None
    record: str | None
    plaintext: bool
    compare: str | None
    state_every: int | None
    traceback: bool
    as_json: bool
    keys: Keyring


class _ReplayCommand(VerdictCommand):
    """A command that exits with `BAD_INPUT` for every error that is not a verdict on the replay."""

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            raise
        except click.UsageError as error:
            raise BadInput(f"{error.format_message()} (see raft replay --help)") from error
        except (RaftError, OSError) as error:
            raise BadInput(str(error)) from error


@click.command(cls=_ReplayCommand)
@click.argument("directory", metavar="[DIR]", required=False, type=click.Path(file_okay=False))
@click.option(
    "-c",
    "--config",
    type=NODE_FILE,
    envvar="RAFT_CONFIG",
    help=(
        "Take the data directory, state machine and keys from this node configuration file. [env: "
        "RAFT_CONFIG]"
    ),
)
@click.option(
    "--machine", metavar="NAME", help="Run this state machine, such as kv or module:Class."
)
@click.option(
    "--from",
    "first",
    type=click.IntRange(min=1),
    metavar="INDEX",
    help=(
        "Start from the last snapshot before this entry, and record and compare from this entry on."
    ),
)
@click.option(
    "--to", "last", type=click.IntRange(min=0), metavar="INDEX", help="Stop after this entry."
)
@click.option("--query", metavar="JSON", help="Run this query after the last entry.")
@click.option(
    "--migrate",
    is_flag=True,
    help="Start at the newest snapshot, and try the version switch after the last entry.",
)
@click.option("--save", type=_FILE, help="Save the state after the last entry as this new backup.")
@click.option("--record", type=_FILE, help="Write the results to this new file.")
@click.option("--plaintext", is_flag=True, help="Do not encrypt the recording with the node's key.")
@click.option("--compare", type=_FILE, help="Compare the results with this recording.")
@click.option(
    "--state-every",
    type=click.IntRange(min=0),
    metavar="ENTRIES",
    help=(
        "Record a hash of the state every ENTRIES entries; with 0, states are neither recorded "
        "nor compared."
    ),
)
@click.option(
    "--traceback", is_flag=True, help="Show the tracebacks of exceptions in the state machine."
)
@json_option
@key_options
def replay(**given: Any) -> None:
    """Run a stopped node's snapshot and log through the installed code.

    The data directory is not changed. Give the node's configuration file, or its data directory DIR
    and --machine. The replay starts as early as the data allows. Its state is compared with each of
    the node's snapshots that it passes.

    \b
    Exit codes:
      0  the code replays the data, and no difference was found
      1  a result or a state differs, a version switch fails, or a node would stop
      3  the data, the recording, the query or the command line is invalid
    """  # noqa: D301 - a backspace character tells click to keep the lines of a paragraph
    request = _Request(**given)
    # Output of the state machine must not mix with the report.
    with _interruptible() as check_signals, redirect_stdout(sys.stderr):
        replayed = _replayed(request, check_signals)
    replayed.show(request.as_json, request.traceback)


def _replayed(request: _Request, check_signals: Callable[[], None]) -> Replayed:
    """Replay from the earliest point that the state machine's `oldest_version` allows."""
    first = request.first
    while True:
        replayed = _attempt(request, first, check_signals)
        source, report = replayed.source, replayed.report
        is_too_early = request.first is None and isinstance(report.failure, VersionRetired)
        if not (is_too_early and source.later_snapshots):
            break
        first = source.later_snapshots[0] + 1
    if first != request.first:
        report.note("Earlier entries are of a version that this code no longer supports.")
    return replayed


def _attempt(request: _Request, first: int | None, check_signals: Callable[[], None]) -> Replayed:
    config = read_tables(request.config) if request.config else None
    directory = request.directory or (config and str(config.node.data_directory))
    if not directory:
        raise click.UsageError(
            "give the node's configuration file with --config, or its DIR and --machine"
        )
    query = None if request.query is None else _encoded_query(request.query)
    factory = _factory(request, config)
    with ExitStack() as stack:
        with progress("Reading"):
            log = stack.enter_context(stopped_log(directory, request.keys))
            only_switches = request.migrate and not (request.compare or request.record)
            source = Source.of(log, first, request.last, as_a_node=only_switches)
            recording = Recording.read(request.compare, request.keys) if request.compare else None
        writer = None
        if request.record is not None:
            writer = stack.enter_context(closing(_writer(request.record, request, source)))
        save = None
        if request.save is not None:
            _check_outside("--save", request.save, source)
            save = partial(_save, request.save, request.keys, source)
        options = run.ReplayOptions(
            writer, recording, query, request.state_every, request.migrate, save
        )
        total = source.last_index - source.snapshot_index
        with progress("Replaying", total, unit="entries") as show:

            def advance(done: int) -> None:
                check_signals()
                show(done)

            report = run.replay(source, factory, options, advance)
        check_signals()
        if writer is not None and (
            report.failure is None or report.last_index >= source.first_index
        ):
            writer.commit()
        return Replayed.of(source, options, report)


def _encoded_query(argument: str) -> bytes:
    text = text_of(argument)
    try:
        return ANY_SIZE.encode(from_json(text))
    except (ValueError, RecursionError) as error:
        raise click.UsageError(
            f"--query {text[:80]!r} is not JSON ({error}); a string needs quotes: '\"text\"'"
        ) from error


def _check_outside(option: str, path: str, source: Source) -> None:
    if Path(path).resolve().is_relative_to(Path(source.log.summary.path).resolve()):
        raise click.UsageError(f"{option} {path} is in the data directory; name a file outside it")


def _save(
    path: str, keys: Keyring, source: Source, meta: SnapshotMeta, chunks: Iterator[bytes]
) -> str:
    identity = source.log.summary.identity
    state = meta.index, meta.term, meta.time_us, meta.machine, meta.machine_version
    described = BackupMeta(identity.cluster_id, *state, identity.server_id, int(time.time()))
    try:
        writer = BackupWriter.open(path, encode_meta(described), keys)
        for chunk in chunks:
            writer.write(chunk)
        writer.commit()
    except OSError as error:
        raise click.ClickException(f"{path} cannot be written: {error.strerror}") from error
    return f"Saved {path}: a backup of the state after entry {meta.index}."


def _writer(path: str, request: _Request, source: Source) -> RecordingWriter:
    _check_outside("--record", path, source)
    identity = source.log.summary.identity
    header = Header(FORMAT_VERSION, identity.cluster_id, identity.server_id, source.committed_index)
    return RecordingWriter(path, header, NO_KEYS if request.plaintext else request.keys)


def _factory(request: _Request, config: NodeConfig | None) -> run.MachineFactory:
    """Import the state machine's class; return a factory that instantiates it as a node does."""
    try:
        kind = _machine_class(request.machine, config)
    except (ValueError, SystemExit) as error:
        if request.traceback:
            print_traceback(error)
        raise BadConfiguration(f"the state machine cannot be loaded: {error}") from error

    def make(directory: str) -> tuple[object, Codec]:
        try:
            machine = kind(directory) if IOnDiskStateMachine.implementedBy(kind) else kind()
        except Exception as error:
            if request.traceback:
                print_traceback(error)
            raise BadConfiguration(
                f"the state machine cannot be created ({type(error).__name__}: {error}); a class "
                "that implements IOnDiskStateMachine is called with its directory, and any other "
                "with no arguments"
            ) from error
        codec = codec_of(machine)
        return machine, config.limited(codec) if config else codec

    return make


def _machine_class(name: str | None, config: NodeConfig | None) -> Callable[..., object]:
    if name is None:
        if config is None:
            raise click.UsageError("give --machine, or the node's configuration file with --config")
        if config.node.machine == "kv":
            click.echo("raft: the file names kv; an embedded node may need --machine", err=True)
        return config.machine_class()
    beside = [config.node.machine_path, config.path.absolute().parent] if config else []
    return load_machine(as_machine(name), [Path.cwd(), *filter(None, beside)])


@contextmanager
def _interruptible() -> Iterator[Callable[[], None]]:
    """Raise `click.Abort` after a signal; yield a function that raises it if a signal has arrived.

    The signal handler's own exception may be lost: the state machine may catch it, and SQLite turns
    it into a statement error. That error must not be mistaken for the command's result.
    """
    times: list[float] = []

    def handle(*_: object) -> None:
        if not times or time.monotonic() - times[-1] > REPEAT_SECONDS:
            times.append(time.monotonic())
            raise KeyboardInterrupt

    def check() -> None:
        if times:
            raise click.Abort

    # A signal that is ignored, as under nohup, stays ignored.
    before = {
        number: signal.signal(number, handle)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        if signal.getsignal(number) is not signal.SIG_IGN
    }
    try:
        yield check
    finally:
        for number, handler in before.items():
            signal.signal(number, signal.SIG_IGN if times else handler)
        check()
