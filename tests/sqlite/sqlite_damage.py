"""A simulated SQLite cluster, and damage to its files."""

from __future__ import annotations

import sqlite3
from contextlib import closing

from raft.machines.sqlite import SQLiteDatabase
from raft.sqlite.cli.load import _wrap
from raft.sqlite.machine import MAKE_NOTES
from tests.node.deployment import Deployment

SCHEMA = [
    "CREATE TABLE archive (id INTEGER PRIMARY KEY, text)",
    "CREATE INDEX by_text ON archive ('key' || id)",
    (
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000)"
        " INSERT INTO archive SELECT i, 'text-' || i FROM n"
    ),
    "CREATE TABLE other (a)",
]
COUNT = ["query", "SELECT count(text) FROM archive"]
ROW, INDEX, HEADER, NOTES = b"text-1500", b"key1500", b"SQLite format 3", b"tcp:127.0.0.1:7001"


def zero_page(path, text=ROW):
    """Zero the pages that hold `text`. SQLite's own descriptors of the file lose their locks."""
    content = path.read_bytes()
    with path.open("r+b") as file:
        for start in range(0, len(content), 4096):
            if text in content[start : start + 4096]:
                file.seek(start)
                file.write(bytes(4096))


def backup_with(directory, *statements, damage=None):
    """Return a backup of the archive, as a release without checks would have made it."""
    with closing(sqlite3.connect(directory / "file")) as made:
        made.executescript(
            ";".join(["PRAGMA journal_mode = WAL", MAKE_NOTES, *SCHEMA, *statements])
        )
    if damage:
        zero_page(directory / "file", damage)
    _wrap(directory / "file", directory / "backup", SQLiteDatabase.version)
    return directory / "backup"


class Databases(Deployment):
    """A cluster with a table `archive`, whose nodes keep their databases across restarts."""

    def __init__(self, path, **options):
        self.path = path
        super().__init__(lambda: SQLiteDatabase(path / self.starting), **options)
        self.write(["many", [[each] for each in SCHEMA]])
        self.advance(10)

    def restart(self, id):
        self.starting = id
        super().restart(id)

    def repair(self, id):
        self._settings["repair"] = True
        self.install(id)
        self._settings["repair"] = False
        self.advance(10)

    def damage(self, id, text=ROW):
        """Damage the file of a running node, and drop the pages that SQLite has cached."""
        machine = self.nodes[id].replica.machine
        machine.close()
        zero_page(machine.path, text)
        machine._connect()

    def kinds(self, id):
        return [(each["kind"], each["node"]) for each in self.nodes[id].status()["problems"]]
