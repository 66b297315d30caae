"""raft skip: make all nodes skip a log entry that crashes or hangs their state machine."""

from __future__ import annotations

import sys
import time
from typing import Any, Final

import click
from attrs import frozen

from raft.cli.all_nodes import Row, gather
from raft.cli.cluster_options import Cluster, cluster_options, run
from raft.cli.consent import check_name, consent_options
from raft.cli.json_output import print_result, to_json
from raft.client import RaftClient
from raft.errors import BadConfiguration, NotFound, Refused, cause_of

FAILED: Final = 1
AGAIN_SECONDS: Final = 0.1
ANSWER_SECONDS: Final = 0.4
SHOWN: Final = 200
"""How many characters of a command are shown."""

_COMMAND: Final = (
    "This command is permanently lost on every node. A client that retries it gets an error, but "
    "stop any program that would send it anew, such as a worker that repeats its work."
)
_TIMER: Final = "This timer is paused until you run raft timers resume, or cancel it."
_SWITCH: Final = (
    "The version switch does not happen. The leader tries it again once every node has been "
    "restarted after the skip, so correct the code first. A switch that converts the data waits "
    "for raft upgrade finalize instead, or for the restore of a backup."
)
CONSEQUENCES: Final = {
    "command": _COMMAND,
    "session_command": _COMMAND,
    "outcome": "The commands in this entry and in those that were computed from it have no effect.",
    "version": _SWITCH,
    "schema": _SWITCH,
    "restore": "The backup is not restored, and the state stays as it was.",
    "recovery": "The state machine's revived() is not called for this recovery.",
}
"""The consequence of skipping an entry, for each kind of entry that can be skipped."""


@frozen
class SkipPlan:
    """The entry to be skipped, and the status of every node."""

    entry: dict[str, object]
    rows: tuple[Row, ...]

    @property
    def index(self) -> int:
        """The entry's index."""
        return int(str(self.entry["index"]))

    def past(self) -> list[str]:
        """Return the ids of the nodes that have already applied the entry to be skipped."""
        # A node with --hold has not replayed its log.
        keys = "last_applied", "checkpoint_index"
        return [row.id for row in self.rows if any(_number(row, at) >= self.index for at in keys)]

    def is_skipped(self) -> bool:
        """Return whether a node has already skipped the entry."""
        lists = [row.status.get("skipped") for row in self.rows if row.status is not None]
        return any(isinstance(each, list) and self.index in each for each in lists)

    def silent(self) -> list[str]:
        """Return the nodes that did not answer the request for their status."""
        return [row.id or row.address for row in self.rows if row.status is None]


@click.command()
@click.option("--dry-run", is_flag=True, help="Print what would be done, and change nothing.")
@consent_options
@click.option("--force", is_flag=True, help="Skip the entry even if a node has already applied it.")
@click.argument("index", metavar="INDEX", type=click.IntRange(min=1))
@cluster_options
def skip(
    index: int,
    dry_run: bool,
    yes: bool,
    force: bool,
    name: str | None,
    cluster: Cluster,
    as_json: bool,
) -> int:
    """Skip the entry INDEX, which crashes or hangs every node that applies it.

    The entry may be a command, a version switch or a restore. At least a majority of the nodes must
    be running with `twistd raft --config FILE --hold`. Afterwards, restart them without --hold. The
    command in the entry is lost, so first look for a release that can apply it.
    """
    timeout_seconds = cluster.timeout_seconds
    if not dry_run:
        check_name(cluster, yes, name)

    async def work(client: RaftClient) -> int:
        entry = await entry_at(client, index, timeout_seconds)
        if entry.get("kind") not in CONSEQUENCES:
            raise Refused(
                f"entry {index} is not a command but of kind {entry.get('kind')}, which runs no "
                "application code and cannot be skipped"
            )
        plan = SkipPlan(entry, tuple(gather(cluster)))
        for line in describe_plan(plan):
            click.echo(line, err=as_json)
        check(plan, force)
        if dry_run or not (yes or confirmed()):
            print_result(as_json, "Nothing was done.", entry=entry, skipped_by=None)
            return 0 if dry_run else FAILED
        at = await client.skip(index, timeout_seconds)
        message = (
            f"Entry {index} is skipped, as recorded in entry {at}. Restart the nodes without "
            "--hold."
        )
        print_result(as_json, message, entry=entry, skipped_by=at)
        return 0

    return run(cluster, work)


async def entry_at(client: RaftClient, index: int, timeout_seconds: float) -> dict[str, object]:
    """Fetch the entry `index`, retrying until a node knows that it is committed.

    Nodes with --hold have usually just been started, and learn the commit index only after an
    election.
    """
    from twisted.internet import reactor
    from twisted.internet.task import deferLater

    from raft.runtime.monotonic_reactor import monotonic_reactor

    deadline = time.monotonic() + timeout_seconds
    while True:
        try:
            return await client.get_entry(index, max(deadline - time.monotonic(), 0.001))
        except NotFound as error:
            # A request without time for its answer would report a failure of the network.
            if time.monotonic() + AGAIN_SECONDS + ANSWER_SECONDS >= deadline:
                reason = cause_of(error).removeprefix("not found: ")
                raise NotFound(
                    f"{reason}. Check the index and that a majority of the nodes is running, or "
                    "ask another node with --endpoint"
                ) from error
        await deferLater(monotonic_reactor(reactor), AGAIN_SECONDS)


def confirmed() -> bool:
    """Ask the operator to confirm the skip.

    Raises:
        BadConfiguration: standard input is not a terminal.
    """
    if not sys.stdin.isatty():
        raise BadConfiguration(
            "cannot prompt, because stdin is not a terminal; check --dry-run, then pass --yes"
        )
    try:
        return click.confirm("Skip it?", err=True)
    except click.Abort:
        # This is Ctrl-C or the end of the input, which the reactor would log as an unexpected
        # error.
        return False


def describe_plan(plan: SkipPlan) -> list[str]:
    """Return the lines that describe the entry and the consequences of skipping it."""
    entry = plan.entry
    shown = to_json(entry.get("command"))
    shown = shown if len(shown) <= SHOWN else f"{shown[:SHOWN]}..."
    what = f"{_words(entry.get('kind'))} of {entry.get('size_bytes', '?')} bytes"
    lines = [
        f"Entry {plan.index} of term {entry.get('term')} is a {what}: {shown}",
        _TIMER if shown.startswith('["$timer",') else CONSEQUENCES[str(entry.get("kind"))],
    ]
    if silent := plan.silent():
        lines.append(
            f"No answer came from {', '.join(silent)}: any node that has already applied the "
            "entry will stop, and must join again with an empty data directory."
        )
    return lines


def check(plan: SkipPlan, force: bool) -> None:
    """Refuse a skip that would stop healthy nodes, unless it is forced.

    Raises:
        Refused: a node has already applied or skipped the entry.
    """
    if plan.is_skipped() and not force:
        raise Refused(
            f"entry {plan.index} is skipped already; a node with --hold learns that as it catches "
            "up, and can then be restarted without it"
        )
    if (past := plan.past()) and not force:
        raise Refused(
            f"entry {plan.index} was already applied by {', '.join(past)}: run the same "
            "release on the other nodes, or let them join again with empty directories (see "
            '"Skip a command at which all nodes stop" in the manual); '
            "if a minority has applied it with the wrong code, use --force "
            "instead; a node that has applied it may then stop and must join again, and writes "
            "that were acknowledged after it may be lost"
        )


def _words(kind: object) -> str:
    return str(kind).replace("_", " ").replace("session command", "command in a session")


def _number(row: Row, name: str) -> int:
    found: Any = (row.status or {}).get(name)
    return found if isinstance(found, int) else 0
