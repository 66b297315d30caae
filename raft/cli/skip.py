"""raft skip: let no server execute a command at which all of them stop."""

from __future__ import annotations

import sys
import time
from typing import Any, Final

import click
from attrs import frozen

from raft.cli.all_nodes import Row, gather
from raft.cli.cluster_options import Cluster, cluster_options, run
from raft.cli.consent import check_name, consent_options
from raft.cli.json_output import tell, to_json
from raft.client import RaftClient
from raft.errors import BadConfiguration, NotFound, Refused

FAILED: Final = 1
AGAIN_SECONDS: Final = 0.1
SHOWN: Final = 200
"""How many characters of a command are shown."""

_COMMAND: Final = (
    "This command is lost on every server, for good. A client that repeats it gets an error."
)
_SWITCH: Final = (
    "The switch does not happen. The leader tries it again once every node has been restarted "
    "after the skip, so correct the code first."
)
CONSEQUENCES: Final = {
    "command": _COMMAND,
    "session_command": _COMMAND,
    "version": _SWITCH,
    "schema": _SWITCH,
    "restore": "The backup is not restored, and the state stays as it was.",
    "recovery": "The state machine's revived() is not called for this recovery.",
}
"""What it means to skip an entry, by the kinds that can be skipped."""


@frozen
class Looked:
    """What there is to know before an entry is skipped."""

    entry: dict[str, object]
    rows: tuple[Row, ...]

    @property
    def index(self) -> int:
        """The entry's index."""
        return int(str(self.entry["index"]))

    def past(self) -> list[str]:
        """Return the nodes that have applied the entry."""
        return [row.id for row in self.rows if _number(row, "last_applied") >= self.index]

    def silent(self) -> list[str]:
        """Return the nodes that did not answer."""
        return [row.id or row.address for row in self.rows if row.status is None]


@click.command()
@click.option("--dry-run", is_flag=True, help="Print what would be done, and change nothing.")
@consent_options
@click.option("--force", is_flag=True, help="Even if a server has applied it.")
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
    """Skip the command, switch or restore of entry INDEX, at which all nodes stop.

    At least a majority of the nodes must run with `twistd raft --config FILE --hold`. Start them as
    usual afterwards. This loses the command, so look first for a release that can apply it.
    """
    timeout_seconds = cluster.timeout_seconds
    if not dry_run:
        check_name(cluster, yes, name)

    async def work(client: RaftClient) -> int:
        entry = await entry_at(client, index, timeout_seconds)
        if entry.get("kind") not in CONSEQUENCES:
            raise Refused(
                f"entry {index} is no command but of kind {entry.get('kind')}, which runs no code "
                "of the application and cannot be skipped"
            )
        looked = Looked(entry, tuple(gather(cluster)))
        for line in told(looked):
            click.echo(line, err=as_json)
        check(looked, force)
        if dry_run or not (yes or confirmed()):
            tell(as_json, "Nothing is done.", entry=entry, skipped_by=None)
            return 0 if dry_run else FAILED
        at = await client.skip(index, timeout_seconds)
        said = f"Entry {at} says that entry {index} is skipped. Start the nodes as usual."
        tell(as_json, said, entry=entry, skipped_by=at)
        return 0

    return run(cluster, work)


async def entry_at(client: RaftClient, index: int, timeout_seconds: float) -> dict[str, object]:
    """Return the entry, as soon as anybody knows that it is committed.

    Held nodes have only just been started, as a rule, and know that after an election.
    """
    from twisted.internet import reactor
    from twisted.internet.task import deferLater

    from raft.runtime.monotonic_reactor import monotonic_reactor

    deadline = time.monotonic() + timeout_seconds
    while True:
        try:
            return await client.get_entry(index, max(deadline - time.monotonic(), 0.001))
        except NotFound:
            if time.monotonic() >= deadline:
                raise
        await deferLater(monotonic_reactor(reactor), AGAIN_SECONDS)


def confirmed() -> bool:
    """Ask the operator.

    Raises:
        BadConfiguration: nobody does.
    """
    if not sys.stdin.isatty():
        raise BadConfiguration("nobody can be asked here: look at --dry-run, then give --yes")
    try:
        return click.confirm("Skip it?", err=True)
    except click.Abort:
        # Ctrl-C, or the end of the input: the reactor would take it for an unforeseen error.
        return False


def told(looked: Looked) -> list[str]:
    """Say what is skipped, and what that means."""
    entry = looked.entry
    shown = to_json(entry.get("command"))
    shown = shown if len(shown) <= SHOWN else f"{shown[:SHOWN]}..."
    what = f"{_words(entry.get('kind'))} of {entry.get('size_bytes', '?')} bytes"
    lines = [
        f"Entry {looked.index} of term {entry.get('term')} is a {what}: {shown}",
        CONSEQUENCES[str(entry.get("kind"))],
    ]
    if silent := looked.silent():
        lines.append(
            f"No answer came from {', '.join(silent)}: who has applied it will stop, and must join "
            "again with empty directories."
        )
    return lines


def check(looked: Looked, force: bool) -> None:
    """Refuse what would stop servers that are well, unless it is forced.

    Raises:
        Refused: a server has the entry in its state.
    """
    if (past := looked.past()) and not force:
        raise Refused(
            f"entry {looked.index} could be applied by {', '.join(past)}: run that release on the "
            "others, or let them join again with empty directories; with --force it is skipped, "
            "and who has applied it will stop"
        )


def _words(kind: object) -> str:
    return str(kind).replace("_", " ").replace("session command", "command in a session")


def _number(row: Row, name: str) -> int:
    found: Any = (row.status or {}).get(name)
    return found if isinstance(found, int) else 0
