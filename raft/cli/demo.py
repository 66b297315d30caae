"""raft demo: run a local cluster, kill its leader, and show that no write is lost."""

from __future__ import annotations

import shlex
import signal
import sys
import time
import unicodedata
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import click
from attrs import Factory, define
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from raft.client import RaftClient
from raft.config.node_files import PORT_END
from raft.errors import RaftError, cause_of
from raft.runtime.monotonic_reactor import monotonic_reactor
from raft.runtime.programs import shell_word, start_command
from raft.runtime.scratch import make_scratch, remove_scratch
from raft.runtime.stop_signals import defer_stop_signals
from raft.testing.ledger import Ledger, read_everything
from raft.testing.ports import taken_port
from raft.testing.processes import PORTS_ABOVE, ProcessCluster

NODES_MOST: Final = 9
AT_ONCE: Final = 1000
"""The number of concurrent writes while the Unicode characters are loaded."""

ATTEMPTS: Final = 5
TIMEOUT_SECONDS: Final = 30.0
WRITE_EVERY_SECONDS: Final = 0.005
OPEN_MOST: Final = 2000
CALM_SECONDS: Final = 0.3
"""How long the stream of writes runs before the kill, and again after writes have resumed."""

ALGORITHMIC: Final = ("CJK UNIFIED IDEOGRAPH-", "HANGUL SYLLABLE ")
SAMPLES: Final = ("SNOWMAN", "GREEK SMALL LETTER PI", "LATIN SMALL LETTER E WITH ACUTE", "RAINBOW")


class Story:
    """Prints the demo's narration. It has styles and progress bars only on a terminal."""

    def __init__(self) -> None:
        """Write to the standard output."""
        self.console = Console(highlight=False)

    def chapter(self, title: str) -> None:
        """Print the heading of a new section."""
        self._print("")
        self._print(title, "bold")

    def line(self, text: str, style: str = "") -> None:
        """Print one indented line."""
        self._print(f"  {text}", style)

    def progress(self) -> Progress:
        """Return a progress bar for a `with` block; it is shown only on a terminal."""
        return Progress(
            TextColumn("  {task.description}"),
            BarColumn(),
            MofNCompleteColumn(),
            TimeElapsedColumn(),
            console=self.console,
            transient=True,
            disable=not self.console.is_terminal,
        )

    def _print(self, text: str, style: str = "") -> None:
        # Paths may contain brackets, and a command that is wrapped at column 80 cannot be pasted.
        self.console.print(text, style=style, markup=False, soft_wrap=True)


@define
class WriteStream:
    """A stream of small writes, one every few milliseconds, that continues during the failover.

    Attributes:
        begun: the number of writes issued.
        acknowledged: (issue time, acknowledgement time) of each acknowledged write, in monotonic
            seconds.
    """

    reactor: Any
    client: RaftClient
    ledger: Ledger
    begun: int = 0
    acknowledged: list[tuple[float, float]] = Factory(list)
    _open: set[Deferred[None]] = Factory(set)
    _stopped: bool = False

    async def run(self) -> None:
        """Issue writes until `stop` is called, then wait for those in flight."""
        while not self._stopped:
            if len(self._open) < OPEN_MOST:
                self._begin()
            await deferLater(self.reactor, WRITE_EVERY_SECONDS)
        await gatherResults(list(self._open), consumeErrors=True)

    def _begin(self) -> None:
        write = Deferred.fromCoroutine(self._write())
        self._open.add(write)

        def ended(result: object) -> object:
            self._open.discard(write)
            return result

        write.addBoth(ended)

    def stop(self) -> None:
        """Stop issuing writes."""
        self._stopped = True

    def refused_seconds(self, since: float) -> float | None:
        """Return the time from `since` to the first acknowledgement of a write issued later."""
        return min(
            (end - since for begin, end in self.acknowledged if begin >= since), default=None
        )

    async def _write(self) -> None:
        number, begin = self.begun, time.monotonic()
        self.begun += 1
        if await self.ledger.write(self.client, f"demo write {number}", number, TIMEOUT_SECONDS):
            self.acknowledged.append((begin, time.monotonic()))


@define(eq=False)
class Demo:
    """The steps of the demo, from starting the nodes to verifying their data."""

    reactor: Any
    cluster: ProcessCluster
    story: Story
    ledger: Ledger = Factory(Ledger)

    async def run(self) -> None:
        """Run all steps.

        Raises:
            click.ClickException: a step failed.
        """
        client = self.cluster.client(timeout_seconds=TIMEOUT_SECONDS)
        try:
            await self.start()
            await self.load(client)
            await self.read_back(client)
            killed = await self.lose_the_leader(client)
            await self.verify(client, killed)
        except RaftError as error:
            raise click.ClickException(f"the demo failed: {cause_of(error)}") from error
        finally:
            await client.close()

    async def start(self) -> None:
        """Start the processes and wait for a leader."""
        nodes = self.cluster.nodes.values()
        self.story.chapter(f"Starting {len(nodes)} nodes, each in its own `twistd raft` process")
        begin = time.monotonic()
        self.cluster.start_processes()
        for node in nodes:
            pid = node.process.pid if node.process else "?"
            self.story.line(f"{node.id}  process {pid}, clients at {node.address}")
        self.story.line(f"in {self.cluster.directory}")
        leader = await self.cluster.wait_for_leader(TIMEOUT_SECONDS)
        self.story.line(
            f"{leader} was elected, {time.monotonic() - begin:.1f} s after the start", "green"
        )

    async def load(self, client: RaftClient) -> None:
        """Write all named Unicode characters in batches, and retry the writes that fail."""
        characters = named_characters()
        version = unicodedata.unidata_version
        self.story.chapter(f"Writing {len(characters):,} named characters of Unicode {version}")
        begin = time.monotonic()
        with self.story.progress() as progress:
            bar = progress.add_task("name to code point", total=len(characters))
            for start in range(0, len(characters), AT_ONCE):
                batch = characters[start : start + AT_ONCE]
                await self._write_all(client, batch)
                progress.advance(bar, len(batch))
        seconds = time.monotonic() - begin
        rate = len(characters) / seconds
        self.story.line(
            f"all acknowledged in {seconds:.1f} s, {rate:,.0f} per second: each is on the disks "
            "of a majority",
            "green",
        )

    async def _write_all(self, client: RaftClient, pairs: Sequence[tuple[str, int]]) -> None:
        """Write `pairs`, retrying until all are acknowledged; the writes are idempotent."""
        for _ in range(ATTEMPTS):
            writes = [Deferred.fromCoroutine(self.ledger.write(client, *pair)) for pair in pairs]
            ended = await gatherResults(writes, consumeErrors=True)
            pairs = [pair for pair, done in zip(pairs, ended, strict=True) if not done]
            if not pairs:
                return
        raise click.ClickException(f"{len(pairs)} writes were not acknowledged; see the logs")

    async def read_back(self, client: RaftClient) -> None:
        """Read some of the characters linearizably."""
        self.story.chapter("Reading some back: a read sees every acknowledged write")
        for name in SAMPLES:
            found = await client.read(["get", name])
            expected = ord(unicodedata.lookup(name))
            if found != expected:
                raise click.ClickException(f"{name} is {found!r}, but {expected!r} was written")
            self.story.line(f"{name} is U+{expected:04X}")

    async def lose_the_leader(self, client: RaftClient) -> str:
        """Kill the leader during a stream of writes, report the outage, and return its id."""
        leader = await self.cluster.wait_for_leader(TIMEOUT_SECONDS)
        self.story.chapter(f"Killing the leader, {leader}, with SIGKILL while writes continue")
        stream = WriteStream(self.reactor, client, self.ledger)
        running = Deferred.fromCoroutine(stream.run())
        try:
            await deferLater(self.reactor, CALM_SECONDS)
            killed_at = time.monotonic()
            self.cluster.kill(leader)

            async def acknowledged() -> float | None:
                return stream.refused_seconds(killed_at)

            refused = await self.cluster.until(
                acknowledged, TIMEOUT_SECONDS, "no write was acknowledged after the kill"
            )
            await deferLater(self.reactor, CALM_SECONDS)
            successor = await self.cluster.wait_for_leader(TIMEOUT_SECONDS, other_than=leader)
        finally:
            stream.stop()
            await running
        self.story.line(
            f"writes paused for {refused:.2f} s: from the kill to the acknowledgement of a "
            "write issued after it"
        )
        self.story.line(f"{successor} leads now", "green")
        unknown, definite = len(self.ledger.unknown), len(self.ledger.refused)
        self.story.line(
            f"of {stream.begun:,} small writes {len(stream.acknowledged):,} were acknowledged, "
            f"{definite} definitely not applied, {unknown} interrupted with an unknown outcome"
        )
        return leader

    async def verify(self, client: RaftClient, killed: str) -> None:
        """Restart the killed node, and verify that all nodes agree and no write was lost."""
        self.story.chapter(f"Starting {killed} again and comparing")
        begin = time.monotonic()
        await self.cluster.restart(killed, TIMEOUT_SECONDS)
        statuses = await self.cluster.wait_until_equal(1, TIMEOUT_SECONDS)
        self.story.line(f"{killed} has caught up after {time.monotonic() - begin:.1f} s")
        for id, status in statuses.items():
            digest = status["digest"]
            self.story.line(f"{id}  applied up to {status['last_applied']}, digest {digest:x}")
        found = await read_everything(client)
        wrong = list(self.ledger.differences(found))
        if wrong:
            raise click.ClickException(
                f"the stored data and the acknowledged writes have {len(wrong)} differences: "
                f"{'; '.join(wrong[:3])}"
            )
        self.story.line(
            f"all {len(self.ledger.acknowledged):,} acknowledged writes are there, and no refused "
            f"write is; all {len(statuses)} nodes have the same digest",
            "green",
        )


@click.command()
@click.option(
    "--exit", "ends", is_flag=True, help="Exit after the demo, with code 0 if it succeeded."
)
@click.option(
    "--directory",
    type=click.Path(path_type=Path, file_okay=False),
    help="Keep files, logs and data here. [default: temporary]",
)
@click.option(
    "--nodes",
    type=click.IntRange(3, NODES_MOST),
    default=3,
    show_default=True,
    help="The number of nodes; an odd number.",
)
@click.option(
    "--base-port",
    type=click.IntRange(0, PORT_END - 1),
    help="The base port, as for `raft init`. [default: free ports]",
)
def demo(ends: bool, directory: Path | None, nodes: int, base_port: int | None) -> None:
    """Run a cluster in this terminal and watch it survive the loss of its leader.

    The command starts real nodes on this host, writes to them, kills the leader, and checks that no
    acknowledged write is missing. The cluster then stays available until you press Ctrl-C.
    """
    taken = None if base_port is None else taken_port(base_port, nodes, PORTS_ABOVE)
    if taken is not None:
        raise click.ClickException(
            f"port {taken} is in use; choose another --base-port, or omit the option"
        )
    with ExitStack() as stack:
        if directory is None:
            directory = Path(make_scratch("raft-demo-"))
            stack.callback(remove_scratch, str(directory))
        # SIGTERM must stop the nodes too. Once the reactor runs, it installs its own handler.
        stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, _interrupted))
        try:
            cluster = ProcessCluster(directory, nodes, base_port=base_port)
        except FileExistsError as error:
            raise click.ClickException(
                f"{error.filename} already exists; choose another directory"
            ) from error
        stack.callback(cluster.destroy)
        from twisted.internet import reactor

        DemoRunner(reactor, cluster, Story(), ends).run()


class DemoRunner:
    """Runs the demo in a reactor, and stops the nodes when it finishes, fails or is interrupted."""

    def __init__(self, reactor: Any, cluster: ProcessCluster, story: Story, ends: bool) -> None:
        """Prepare the run. Unless `ends` is true, the cluster keeps running after the demo."""
        self._reactor = monotonic_reactor(reactor)
        self._cluster = cluster
        self._story = story
        self._ends = ends
        self._playing: Deferred[None] = Deferred()
        self._stopping = False
        self._failure: BaseException | None = None

    def run(self) -> None:
        """Run the reactor until the demo has ended and every node has stopped.

        Raises:
            click.Abort: it was interrupted.
            click.ClickException: it failed.
        """
        defer_stop_signals(self._reactor)
        self._reactor.callWhenRunning(self._begin)
        self._reactor.addSystemEventTrigger("before", "shutdown", self._stop)
        self._reactor.run()
        if self._failure is not None:
            raise self._failure

    async def _play(self) -> None:
        await Demo(self._reactor, self._cluster, self._story).run()
        if not self._ends:
            await invite(self._cluster, self._story)

    def _begin(self) -> None:
        self._playing = Deferred.fromCoroutine(self._play())
        self._playing.addBoth(self._finished)

    def _finished(self, result: object) -> None:
        if self._stopping:
            return
        if isinstance(result, Failure):
            self._failure = result.value
        if self._ends or self._failure:
            self._reactor.stop()

    def _stop(self) -> Deferred[None]:
        self._stopping = True
        if not self._playing.called:
            # Cancel the demo, because it would report the nodes that are being stopped as failures.
            self._failure = click.Abort()
            self._playing.cancel()
        return Deferred.fromCoroutine(end(self._cluster, self._story))


async def end(cluster: ProcessCluster, story: Story) -> None:
    """Stop all nodes gracefully."""
    if cluster.running:
        story.chapter("Stopping the nodes")
    await cluster.stop()


async def invite(cluster: ProcessCluster, story: Story) -> None:
    """Print commands that the user can try against the running cluster."""
    leader = await cluster.wait_for_leader(TIMEOUT_SECONDS)
    node = cluster.nodes[leader]
    config = shlex.quote(str(node.config_path))
    raft = shell_word("raft")
    other = next(
        (node for node in cluster.nodes.values() if node.id != leader), cluster.node(leader)
    )
    story.chapter(
        f"The cluster's page is at http://{other.place.host}:{other.place.port + PORTS_ABOVE[-1]}/"
    )
    story.chapter("The cluster is still running. In another terminal you can try:")
    commands = (
        f"{raft} status --config {config}",
        f"{raft} kv get SNOWMAN --config {config}",
        f"{raft} kv set greeting hello --config {config}",
        f"{raft} kv scan GREEK --limit 5 --config {config}",
        f"kill -9 {node.process.pid if node.process else ''}",
        start_command(node.config_path),
    )
    for command in commands:
        story.line(command)
    story.chapter("Press Ctrl-C here to stop the nodes that the demo started")
    story.line(f"The last two commands kill the leader, {leader}, and start it again.")


def _interrupted(*_: object) -> None:
    raise KeyboardInterrupt


def named_characters() -> list[tuple[str, int]]:
    """Return the name and code point of each character without a generated name."""
    names = ((unicodedata.name(chr(point), ""), point) for point in range(sys.maxunicode + 1))
    return [(name, point) for name, point in names if name and not name.startswith(ALGORITHMIC)]
