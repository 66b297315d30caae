"""Switching the version of a SQLite machine in tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raft.errors import CommandError
from raft.formats.records import Kind, encode, encode_version
from tests.sqlite.sqlite_node import TIME_US, Node

FAMILY = [
    'CREATE TABLE "Ärzte" (id INTEGER PRIMARY KEY, name)',
    'CREATE TABLE visit (doctor REFERENCES "ÄRZTE" ON DELETE CASCADE)',
    """INSERT INTO "Ärzte" VALUES (1, 'Ada'), (2, 'Bo')""",
    "INSERT INTO visit VALUES (1), (2)",
]


def switch(node: Node, version: int) -> None:
    index = node.replica.last_applied + 1
    node.apply(encode(index, 1, TIME_US, Kind.VERSION, encode_version(version)), 1)


def many(*statements: str) -> Any:
    return ["many", [[each] for each in statements]]


def run(node: Node, *statements: str) -> Any:
    """Return the rows of each statement, or the text of the refusal."""
    (found,) = node.command(many(*statements))
    results: Any = found
    return found.detail if isinstance(found, CommandError) else [each["rows"] for each in results]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path / "db")
    switch(node, 4)
    run(node, *FAMILY)
    yield node
    node.replica.close()
