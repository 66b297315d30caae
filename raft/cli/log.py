"""raft log: inspect the data directory of a stopped node."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any, Final

import click
from attrs import asdict

from raft import add_ons
from raft.cli.cluster_options import NODE_FILE, json_option
from raft.cli.json_output import print_result, to_json
from raft.cli.key_options import key_options
from raft.cli.log_entries import described_entries
from raft.cli.progress import progress
from raft.cli.tables import print_table, say
from raft.config.node_config import MACHINE_DIRECTORY
from raft.config.parsing import read_tables
from raft.errors import NotFound
from raft.formats.records import Kind
from raft.security.keys import Keyring
from raft.storage.repair.inspection import damages, stopped_log
from raft.storage.repair.salvage import Damage

SHOWN: Final = 100
"""How many characters of a command a table shows."""


@click.group()
def log() -> None:
    """Inspect the data directory DIR of a stopped node, without changing it."""


def _command(function: Callable[..., None]) -> click.Command:
    """Make a subcommand whose first argument is the data directory."""

    @log.command()
    @click.argument("directory", metavar="[DIR]", required=False, type=click.Path(file_okay=False))
    @click.option(
        "-c",
        "--config",
        type=NODE_FILE,
        envvar="RAFT_CONFIG",
        help="The node's configuration file, instead of DIR.",
    )
    @json_option
    @key_options
    @wraps(function)
    def called(directory: str | None, config: Path | None, **given: Any) -> None:
        if directory is None:
            if config is None:
                raise click.UsageError(
                    "give the node's data directory, or its configuration file with --config"
                )
            directory = str(read_tables(config).node.data_directory)
        function(directory, **given)

    return called


@_command
@click.option("--from", "start", type=click.IntRange(min=1), help="Begin at this entry.")
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    default=20,
    show_default=True,
    help="Print at most this many entries.",
)
def show(directory: str, keys: Keyring, as_json: bool, start: int | None, limit: int) -> None:
    """Print log entries, by default the last ones, which may not be committed.

    For a Durable class, it counts the rows that each entry changes, by the tables' first names.
    With --json, each entry is printed on one line with its complete command.
    """
    with stopped_log(directory, keys) as found:
        first, end = found.summary.first_index, found.summary.last_index + 1
        if start is not None and not first <= start < end:
            raise NotFound(f"the log has the entries {first} to {end - 1}, and not {start}")
        start = start or max(first, end - limit)
        entries = described_entries(found, start, min(end, start + limit))
        if as_json:
            for entry in entries:
                click.echo(to_json(entry))
        else:
            print_table(
                ("index", "term", "date", "kind", "bytes", "command"), [*map(_cells, entries)]
            )


def _cells(entry: dict[str, Any]) -> list[object]:
    changes = (
        f"{name}: " + ", ".join(f"{count} {verb}" for verb, count in counts.items() if count)
        for name, counts in entry["tables"].items()
    )
    cells = [entry["index"], entry["term"], entry["date"] or "", entry["kind"], entry["size_bytes"]]
    if entry["command"] is None:
        return [*cells, "; ".join(changes)]
    text = to_json(entry["command"])
    return [*cells, text if len(text) <= SHOWN else f"{text[:SHOWN]}..."]


@_command
def stat(directory: str, keys: Keyring, as_json: bool) -> None:
    """Print the log's node and cluster, its range of entries, and its disk usage."""
    with progress("Reading"), stopped_log(directory, keys) as found:
        summary = found.summary
        kinds = Counter(
            each.kind for each in found.records(summary.first_index, summary.last_index + 1)
        )
    facts = {
        "server_id": summary.identity.server_id,
        "cluster_id": summary.identity.cluster_id,
        "members": sorted(summary.configuration.ids),
        "term": summary.hard_state.current_term,
        "first_index": summary.first_index,
        "last_index": summary.last_index,
        "snapshot_index": summary.snapshot_index,
        "entries": {Kind(kind).name.lower(): count for kind, count in kinds.most_common()},
        "log_file_bytes": sum(each.stat().st_size for each in Path(directory).glob("*.wal")),
        "snapshot_file_bytes": sum(each.stat().st_size for each in Path(directory).glob("*.snap")),
    }
    print_result(as_json, "", **facts)
    for key, value in () if as_json else facts.items():
        say(f"{key.replace('_', ' '):21}" + to_json(value).strip("[]{}").replace('"', ""))


@_command
def verify(directory: str, keys: Keyring, as_json: bool) -> None:
    """Check every segment and snapshot against its checksums; exit with 1 if one is damaged."""
    with progress("Checking"):
        found = damages(directory, keys) + _marked_database(Path(directory, MACHINE_DIRECTORY))
    message = "\n".join(map(str, found)) or f"{directory} is intact."
    print_result(as_json, message, whole=not found, damages=[asdict(each) for each in found])
    if found:
        raise click.ClickException(
            f"{directory} is damaged; set repair = true under [node] and start the node, or let it "
            'join again with an empty directory; see "Troubleshooting" in the manual'
        )


def _marked_database(directory: Path) -> list[Damage]:
    """Return the damage that the node has recorded for its SQLite database."""
    # Other state machines work on a Python without sqlite3.
    if not any(directory.glob("*.sqlite")):
        return []
    damage = add_ons.load(add_ons.RECORDED_DATABASE_DAMAGE)(directory)
    return [Damage(str(directory), 0, damage)] if damage else []
