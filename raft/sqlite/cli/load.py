"""raft sql load: import an existing database into the cluster.

The database is built and validated on this host, and then sent as a backup. The load is therefore
atomic: every node installs all of it at one log index, or no node installs anything.
"""

from __future__ import annotations

import shutil
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import click

from raft.blocking import BlockingClient
from raft.cli import consent
from raft.cli.cluster_options import Cluster, cluster_options, interruptible, wait_option
from raft.cli.json_output import print_result
from raft.cli.progress import progress
from raft.cli.tables import printable
from raft.cli.waiting import waiting
from raft.errors import (
    BadBackup,
    CommandError,
    NotApplied,
    OutcomeUnknown,
    Timeout,
    WouldReplace,
    cause_of,
)
from raft.sqlite.cli import staging
from raft.sqlite.cli.run import not_sqlite
from raft.sqlite.cli.staging import SCHEMA, not_loaded, private_database, shortened
from raft.sqlite.tokens import deferrals

LOAD_SECONDS: Final = 3600.0
CHECK_SECONDS: Final = 60.0
POLL_SECONDS: Final = 0.1
FIRST_VERSION: Final = 3
"""The oldest version of the SQLite state machine that can check a schema."""


@click.command()
@cluster_options
@wait_option(LOAD_SECONDS, "Seconds to wait for the cluster to load the database.")
@consent.consent_options
@click.option("--replace", is_flag=True, help="Replace all existing tables of the cluster.")
@click.option(
    "--immediate-foreign-keys",
    "is_immediate",
    is_flag=True,
    help=(
        "Convert INITIALLY DEFERRED foreign keys, which are not supported, to INITIALLY IMMEDIATE."
    ),
)
@click.argument(
    "file", type=click.Path(path_type=Path, dir_okay=False, exists=True, allow_dash=True)
)
def load(
    cluster: Cluster,
    as_json: bool,
    wait_seconds: float,
    yes: bool,
    name: str | None,
    replace: bool,
    is_immediate: bool,
    file: Path,
) -> int:
    """Load FILE, a SQLite database or SQL dump, as the cluster's database.

    Either all of it is loaded, or nothing. If the cluster already has tables, --replace is
    required. If FILE is -, it is read from standard input. The command needs temporary space of
    twice the size of the database.
    """
    shown = "standard input" if str(file) == "-" else str(file)
    with cluster.connect() as client:
        if not replace:
            _require_empty(client)
        has_tables, version = bool(_names(client)), _version(client, cluster.timeout_seconds)
    if replace and has_tables:
        consent.ask(cluster, yes, name, f"replace its entire database with {shown}?", str(file))
    elif name is not None:
        consent.check_name(cluster, True, name)
    with interruptible(), scratch() as directory:
        copy, backup = directory / "database", directory / "backup"
        try:
            tables, warnings = _stage(
                cluster, _seekable(file, directory), shown, copy, is_immediate
            )
        except (sqlite3.Error, UnicodeError) as error:
            raise not_loaded(f"{shown} cannot be read: {error}") from error
        size_bytes = copy.stat().st_size
        with waiting("the load", wait_seconds, cluster, is_transfer=True):
            index = _send(cluster, backup, _wrap(copy, backup, version), replace, wait_seconds)
    for warning in warnings:
        click.echo(f"Warning: {printable(warning)}", err=True)
    message = f"Loaded {shown} as entry {index}: {counted(tables)}, {size_bytes} bytes."
    facts = {"index": index, "tables": tables, "size_bytes": size_bytes, "warnings": warnings}
    print_result(as_json, printable(message), file=str(file), **facts)
    return 0


def counted(tables: int) -> str:
    """Format a count of tables, such as "1 table" or "3 tables"."""
    return f"{tables} {'table' if tables == 1 else 'tables'}"


@contextmanager
def scratch() -> Iterator[Path]:
    """Yield a private temporary directory."""
    from raft.runtime.scratch import make_scratch, remove_scratch

    path = make_scratch("raft-sql-")
    try:
        yield Path(path)
    finally:
        remove_scratch(path)


def _names(client: BlockingClient) -> list[str]:
    """Return up to three names from the cluster's schema; none if the database is empty."""
    try:
        answer: Any = client.read(["query", f"SELECT name FROM ({SCHEMA}) LIMIT 3"])  # noqa: S608
        return [name for (name,) in answer["rows"]]
    except (CommandError, TypeError, KeyError) as error:
        if isinstance(error, CommandError) and error.reason == "too-long":
            raise
        raise not_sqlite() from error


def _require_empty(client: BlockingClient) -> None:
    if names := _names(client):
        raise not_loaded(
            f"the cluster has tables, such as {', '.join(names)}; --replace removes all of them"
        )


def _version(client: BlockingClient, timeout_seconds: float) -> int:
    """Return the cluster's active state machine version, once it is at least `FIRST_VERSION`.

    A new cluster switches to that version shortly after it starts, so this polls the leader for up
    to `timeout_seconds`, and then raises `click.ClickException`.
    """
    deadline = time.monotonic() + timeout_seconds
    while True:
        version = client.leader_status().get("machine_version")
        if isinstance(version, int) and version >= FIRST_VERSION:
            return version
        if time.monotonic() >= deadline:
            raise not_loaded(
                f"the cluster runs version {version} of the SQLite machine, and a load needs "
                f"{FIRST_VERSION}; upgrade and start all nodes (see `raft status`)"
            )
        time.sleep(POLL_SECONDS)


def _seekable(file: Path, directory: Path) -> Path:
    """Return `file` if it is a regular file; else copy the pipe or stdin into `directory`.

    In that case the path of the copy is returned.
    """
    if str(file) != "-" and file.is_file():
        return file
    with (directory / "input").open("wb") as copy:
        if str(file) == "-":
            shutil.copyfileobj(sys.stdin.buffer, copy)
        else:
            with file.open("rb") as pipe:
                shutil.copyfileobj(pipe, copy)
    return directory / "input"


def _stage(
    cluster: Cluster, source: Path, shown: str, copy: Path, is_immediate: bool
) -> tuple[int, list[str]]:
    """Build and validate the database `copy`; return its number of tables, and any warnings."""
    warnings = staging.stage(source, shown, copy)
    if source.parent == copy.parent:
        source.unlink()
    if is_immediate:
        with private_database(copy) as database:
            staging.make_keys_immediate(database)
    with private_database(copy) as database, progress("Checking"):
        schema = database.execute(SCHEMA).fetchall()
        tables = sum(kind == "table" for kind, _, _ in schema)
        if not tables:
            raise not_loaded(f"{shown} has no tables")
        warnings += _check_schema(cluster, schema, shown) + staging.broken_triggers(schema)
        return tables, warnings + staging.prepare(database, shown)


def _check_schema(cluster: Cluster, schema: list[tuple[str, str, str]], shown: str) -> list[str]:
    """Have a node validate the schema with its own version of SQLite; return any warnings."""
    with cluster.blocking() as client:
        query = ["check_schema", [sql for _, _, sql in schema]]
        found: Any = client.read(query, max(CHECK_SECONDS, cluster.timeout_seconds))
    for at, text in found["errors"]:
        kind, name, sql = schema[at]
        if deferrals(sql):
            text = "foreign keys cannot be deferred (see --immediate-foreign-keys)"
        raise not_loaded(f"{shown}, {kind} {name}: {text}, in: {shortened(sql)}")
    return [
        f"writes that use this part of {schema[at][0]} {schema[at][1]} will fail: {text}"
        for at, text in found["warnings"]
    ]


def _wrap(copy: Path, backup: Path, version: int) -> int:
    """Write the database `copy` into the backup file `backup`, and delete `copy`.

    Returns the size of the backup's content in bytes.
    """
    from raft.formats.backup_file import BackupMeta, BackupWriter, encode_meta
    from raft.replica.backups import content_around
    from raft.replica.snapshot_format import CHUNK_BYTES

    meta = BackupMeta("", 0, 0, 0, "sqlite", version, taken_at=int(time.time()))
    writer = BackupWriter.open(str(backup), encode_meta(meta))
    with copy.open("rb") as file:
        for chunk in content_around(iter(lambda: file.read(CHUNK_BYTES), b""), version):
            writer.write(chunk)
    writer.commit()
    copy.unlink()
    return writer.size_bytes


def _send(cluster: Cluster, backup: Path, size_bytes: int, replace: bool, seconds: float) -> int:
    from raft.cli.backup import warning_if_interrupted

    with cluster.blocking() as client, progress("Loading", size_bytes) as done:

        def sent(sent_bytes: int) -> None:
            done(sent_bytes)
            if sent_bytes == size_bytes and not replace:
                # An application may have begun to use the cluster meanwhile.
                with cluster.blocking() as second:
                    _require_empty(second)

        try:
            with warning_if_interrupted():
                if not replace:
                    # Only the leader can refuse a write that comes just before the end. But it
                    # also refuses a cluster whose earlier commands have left no table.
                    with suppress(WouldReplace):
                        return client.restore(str(backup), seconds, progress=done)
                    _require_empty(client)
                return client.restore(str(backup), seconds, replace=True, progress=sent)
        except BadBackup as error:
            raise not_loaded(": ".join(error.args)) from error
        except (NotApplied, Timeout, OutcomeUnknown) as error:
            if isinstance(error, OutcomeUnknown) or getattr(error, "appended", False):
                raise click.ClickException(
                    f"{error} The load may still complete, atomically: check the database, or "
                    "load it again with --replace."
                ) from error
            raise not_loaded(cause_of(error)) from error
