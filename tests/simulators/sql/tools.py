"""The steps of `raft sql load` and `raft sql dump` that need no cluster."""

from __future__ import annotations

import random
import shutil
import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import click

from raft.sqlite.cli import staging
from raft.sqlite.cli.dump import script_of
from tests.simulators.sql.expressions import quoted
from tests.simulators.sql.model import Finding, content_of
from tests.simulators.sql.nodes import Node

_SETTINGS: Final = (
    *("recursive_triggers = ON", "legacy_alter_table = ON", "case_sensitive_like = ON"),
    *("reverse_unordered_selects = ON", "foreign_keys = ON", "journal_mode = WAL"),
)


def _loaded(source: Path) -> dict[str, Any]:
    copy = source.with_name(f"{source.name}.loaded")
    try:
        staging.stage(source, source.name, copy)
    except click.ClickException as error:
        raise Finding("a load is refused", error.message) from error
    with closing(sqlite3.connect(copy)) as database:
        return content_of(database)


def check_file(node: Node, directory: Path, rng: random.Random) -> None:
    """Load a copy of the node's files, and check the schema."""
    files = [Path(f"{directory}/copy{suffix}") for suffix in ("", "-wal")]
    for suffix, file in zip(("", "-wal"), files, strict=True):
        shutil.copyfile(f"{node.machine.path}{suffix}", file)
    if rng.random() < 0.5:
        files.append(Path(shutil.copyfile(f"{node.machine.path}-shm", f"{directory}/copy-shm")))
    before = [each.read_bytes() for each in files]
    if _loaded(files[0]) != node.content():
        raise Finding("a loaded file has other rows", "")
    if [each.exists() and each.read_bytes() for each in files] != before:
        raise Finding("a load changes its source", "")


def check_warnings(node: Node) -> None:
    """No generated schema has a function that will fail."""
    with closing(sqlite3.connect(node.machine.path)) as database:
        schema = [sql for _, _, sql in database.execute(staging.SCHEMA)]
    found: Any = node.machine.query(["check_schema", schema])
    if found["warnings"] or found["errors"]:
        raise Finding("a load objects to a schema that works", f"{found} in {schema}")


def check_dump(node: Node, directory: Path) -> None:
    """Load the script of the node's database."""
    with closing(sqlite3.connect(node.machine.path)) as database:
        database.text_factory = lambda text: text.decode(errors="replace")
        try:
            for kind, name, _ in database.execute(staging.SCHEMA).fetchall():
                if kind == "table":
                    database.execute(f"SELECT * FROM {quoted(name)}").fetchall()
        except (sqlite3.OperationalError, UnicodeError):
            # A generated column that was added later fails for a row. No script can insert that.
            return
        (directory / "dump").write_bytes("\n".join(script_of(database)).encode())
    found, expected = _loaded(directory / "dump"), node.content()
    if found != expected:
        raise Finding("a dump has other rows", f"{found} for {expected}")


def check_script(statements: list[str], directory: Path, rng: random.Random) -> None:
    """Load those statements that work after some settings."""
    script = []
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        database.text_factory = bytes
        # Recursive triggers may never end; such a statement is left out.
        database.set_progress_handler(lambda: True, 1_000_000)
        for sql in [f"PRAGMA {each}" for each in rng.sample(_SETTINGS, 2)]:
            database.execute(sql)
            script.append(sql)
        for sql in statements:
            database.execute("BEGIN")
            with suppress(sqlite3.Error, UnicodeError):
                database.execute(sql).fetchall()
                database.execute("COMMIT")
                script.append(sql)
            database.rollback()
        database.text_factory = str
        database.set_progress_handler(None, 0)
        expected = content_of(database)
    (directory / "script").write_bytes(("\n" + ";\n".join(script)).encode())
    if _loaded(directory / "script") != expected:
        raise Finding("a loaded script has other rows than SQLite makes", str(script))
