"""raft sql load: a database that exists already becomes the cluster's.

It is made and checked on this host, and travels as a backup: so every node takes all of it at one
entry of the log, or none takes anything.
"""

from __future__ import annotations

import shutil
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click

from raft.blocking import BlockingClient
from raft.cli import consent
from raft.cli.cluster_options import Cluster, cluster_options, interruptible, wait_option
from raft.cli.json_output import tell
from raft.cli.progress import progress
from raft.cli.sql import staging
from raft.cli.sql.run import not_sqlite
from raft.cli.sql.staging import SCHEMA, not_loaded, private_database, shortened
from raft.cli.tables import harmless
from raft.errors import BadBackup, CommandError, NotApplied, OutcomeUnknown, Timeout, cause_of
from raft.machines.sqlite.tokens import deferrals

LOAD_SECONDS: Final = 3600.0
CHECK_SECONDS: Final = 60.0
POLL_SECONDS: Final = 0.1
FIRST_VERSION: Final = 3
"""Of the machine: earlier ones cannot check a schema."""


@click.command()
@cluster_options
@wait_option(LOAD_SECONDS, "How many seconds the cluster may take for it.")
@consent.consent_options
@click.option("--replace", is_flag=True, help="Replace the tables that the cluster has.")
@click.option(
    "--immediate-foreign-keys",
    "is_immediate",
    is_flag=True,
    help="Turn INITIALLY DEFERRED, which is refused, into INITIALLY IMMEDIATE.",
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
    """Make FILE, a SQLite database or its dump, the database of the cluster.

    All of it is loaded, or nothing. A cluster that has tables needs --replace. A FILE of - is read
    from standard input. The command needs temporary space of twice the size of the database.
    """
    shown = "standard input" if str(file) == "-" else str(file)
    with cluster.connect() as client:
        if not replace:
            _require_empty(client)
        has_tables, version = bool(_names(client)), _version(client, cluster.timeout_seconds)
    if replace and has_tables:
        consent.ask(cluster, yes, name, f"replace its whole database by {shown}?")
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
        index = _send(cluster, backup, _wrap(copy, backup, version), replace, wait_seconds)
    for warning in warnings:
        click.echo(f"Warning: {harmless(warning)}", err=True)
    said = f"Loaded {shown} as entry {index}: {counted(tables)}, {size_bytes} bytes."
    facts = {"index": index, "tables": tables, "size_bytes": size_bytes, "warnings": warnings}
    tell(as_json, harmless(said), file=str(file), **facts)
    return 0


def counted(tables: int) -> str:
    """Return a number of tables in words."""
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
    """Return the first names in the cluster's schema."""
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
    """Return the machine's version; a new cluster needs a moment to switch to its newest."""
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
    """Return `file`, or a copy if it is a pipe."""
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
    """Make the database `copy`, and check it; return the number of its tables, and warnings."""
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
        warnings += _check_schema(cluster, schema, shown)
        return tables, warnings + staging.prepare(database, shown)


def _check_schema(cluster: Cluster, schema: list[tuple[str, str, str]], shown: str) -> list[str]:
    """Let a node try the schema with its own SQLite; return warnings."""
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
    """Turn the database `copy` into the file `backup`; return the size of its content."""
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
    with cluster.blocking() as client, progress("Loading", size_bytes) as done:

        def sent(sent_bytes: int) -> None:
            done(sent_bytes)
            if sent_bytes == size_bytes and not replace:
                # An application may have begun to use the cluster meanwhile.
                with cluster.blocking() as second:
                    _require_empty(second)

        try:
            return client.restore(str(backup), seconds, replace=True, progress=sent)
        except BadBackup as error:
            raise not_loaded(": ".join(error.args)) from error
        except (NotApplied, Timeout, OutcomeUnknown) as error:
            if isinstance(error, OutcomeUnknown) or getattr(error, "appended", False):
                raise click.ClickException(
                    f"{error} The database may be loaded yet, as a whole: look at it, or load it "
                    "again with --replace."
                ) from error
            raise not_loaded(cause_of(error)) from error
