"""What a migration needs, from version 4 on: settings for one command, and a safe DROP TABLE.

SQLite's way to change a table is to turn foreign keys off, copy the table, drop it and rename the
copy (sqlite.org/lang_altertable.html#otheralter). Snapshots do not include a connection's settings,
so here a setting lasts for one command only. A client cannot inspect `PRAGMA foreign_key_check`
before the commit, so the state machine does that.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from itertools import dropwhile, groupby
from typing import Final

from attrs import frozen

from raft.errors import CommandError, StateMachineFailed
from raft.sqlite.commands import Unclear, code_of
from raft.sqlite.parameters import Statement
from raft.sqlite.tables import Execute, quoted
from raft.sqlite.tokens import BEFORE_VERB, folded, tokens, unquoted, verb_of

_SWITCH: Final = {
    **dict.fromkeys(("on", "true", "yes", "1"), True),
    **dict.fromkeys(("off", "false", "no", "0"), False),
}
SETTINGS: Final = {"foreign_keys": True, "legacy_alter_table": False, "defer_foreign_keys": False}
"""The settings that a command may change, with the values that each command begins with."""
_MAY_MIGRATE: Final = re.compile(rf"{BEFORE_VERB}(?ai:pragma|drop)", re.DOTALL)
_UNAFFECTED: Final = frozenset({"", "pragma", "create", "select"})
"""These statements do the same with and without foreign keys."""

# The PRAGMA itself takes the tables in the order of a hash table, which depends on the connection.
_CHECK_ALL: Final = """SELECT found.* FROM main.sqlite_schema AS listed,
pragma_foreign_key_check(listed.name) AS found WHERE listed.type = 'table'"""
_TABLES: Final = "SELECT name FROM main.sqlite_schema WHERE type = 'table' ORDER BY name"
_ACTIONS: Final = ("CASCADE", "SET NULL", "SET DEFAULT")
_CASCADE: Final = (
    "DROP TABLE would run an ON DELETE action that changes the rows of {}; to rebuild a table, "
    "begin the command with PRAGMA foreign_keys = OFF, or else delete its rows first"
)


@frozen
class Migration:
    """A command with statements that the machine does not simply hand to SQLite.

    Attributes:
        statements: with a replacement for each PRAGMA that SQLite must not run.
        has_foreign_keys: whether SQLite enforces foreign keys during the command.
        legacy: by position, the values that `legacy_alter_table` gets.
        drops: the positions of consecutive DROP statements, with the tables that they drop.
    """

    statements: list[Statement]
    has_foreign_keys: bool
    legacy: dict[int, bool]
    drops: dict[range, set[str]]

    def steps(self, own: Execute, is_exact: bool) -> Iterator[Statement]:
        """Yield the statements to run, and enforce the migration's rules between them.

        It sets `legacy_alter_table`, and keeps DROP TABLE from changing other tables. If foreign
        keys are off, it checks them at the end.

        Raises:
            CommandError: the command is refused.
            Unclear: some foreign keys are violated, and only an exact run counts the earlier
                violations.
        """
        is_counted = is_exact and not self.has_foreign_keys
        before = _BrokenKeys.find(own) if is_counted else _BrokenKeys({}, [])
        runs = {run.start: run for run in self.drops}
        at = 0
        while at < len(self.statements):
            if at in self.legacy:
                own(f"PRAGMA legacy_alter_table = {self.legacy[at]}")
            run = runs.get(at, range(at, at + 1))
            guards = _guard_others(own, self.drops[run]) if at in runs else []
            yield from self.statements[run.start : run.stop]
            for name in guards:
                own(f"DROP TRIGGER temp.{name}")
            at = run.stop
        if not self.has_foreign_keys and (reason := _BrokenKeys.find(own).refusal(before)):
            text = f"FOREIGN KEY constraint failed at the end of the migration: {reason}"
            raise CommandError("sql", text) if is_exact else Unclear


def migration_of(statements: list[Statement], are_keys_on: bool = True) -> Migration | None:
    """Return the `Migration` for a command that needs special handling, or else None.

    A command needs it if it has a PRAGMA or a DROP statement, or if foreign keys are off.

    Raises:
        CommandError: its settings are refused.
    """
    for sql, _ in statements:
        if _MAY_MIGRATE.match(sql):
            break
    else:
        if are_keys_on:
            return None
    verbs = [verb_of(sql) for sql, _ in statements]
    settings: dict[int, tuple[str, bool]] = {}
    replaced = list(statements)
    for at in (at for at, verb in enumerate(verbs) if verb == "pragma"):
        words = [unquoted(each) for each in _words(statements[at][0])[1:]]
        match words[2:] if words[:2] == ["main", "."] else words:
            case ["foreign_key_check"]:
                replaced[at] = _CHECK_ALL, statements[at][1]
            case [name, "=", value] | [name, "(", value, ")"] if (
                name in SETTINGS and value in _SWITCH
            ):
                settings[at], replaced[at] = (name, _SWITCH[value]), ("", statements[at][1])
    has_keys = ("foreign_keys", False) not in settings.values()
    _check_settings(verbs, settings, has_keys)
    has_keys &= are_keys_on
    legacy = {at: is_on for at, (name, is_on) in settings.items() if name == "legacy_alter_table"}
    drops = dict(_drops(statements, verbs)) if has_keys else {}
    return Migration(replaced, has_keys, legacy, drops)


def _words(sql: str) -> list[str]:
    """Return the tokens of a statement, without the semicolons around it."""
    words = list(dropwhile(";".__eq__, tokens(sql)))
    while words[-1] == ";":
        words.pop()
    return words


def _check_settings(
    verbs: list[str], settings: dict[int, tuple[str, bool]], has_keys: bool
) -> None:
    last = max((at for at, verb in enumerate(verbs) if verb not in ("", "pragma")), default=-1)
    is_enforced = True
    for at, verb in enumerate(verbs):
        name, is_on = settings.get(at, ("", False))
        if name and at > last and is_on != SETTINGS[name]:
            raise CommandError(
                "sql",
                f"PRAGMA {name} holds only within its command; send it and all statements of the "
                'migration as one "many"',
            )
        if name == "defer_foreign_keys" and is_on and has_keys:
            raise CommandError(
                "sql",
                "PRAGMA defer_foreign_keys is not available; PRAGMA foreign_keys = OFF checks the "
                "keys at the end of a command, but does not cascade",
            )
        is_enforced = is_on if name == "foreign_keys" else is_enforced
        if is_enforced and not has_keys and verb not in _UNAFFECTED:
            raise CommandError(
                "sql",
                "PRAGMA foreign_keys = OFF holds for a whole command, but statement "
                f"{at + 1} of the migration expects it on; send that as a command of its own",
            )


def _drops(statements: list[Statement], verbs: list[str]) -> Iterator[tuple[range, set[str]]]:
    for verb, group in groupby(range(len(verbs)), verbs.__getitem__):
        if verb == "drop":
            run = list(group)
            found = (_dropped_table(statements[at][0]) for at in run)
            yield range(run[0], run[-1] + 1), {name for name in found if name is not None}


def _dropped_table(sql: str) -> str | None:
    """Return the table of the replicated database that a DROP statement names, if any."""
    match _words(sql):
        case [_, "table", *_, schema, ".", _] if unquoted(schema) != "main":
            return None
        case [_, "table", *_, name]:
            return unquoted(name)
    return None


def _parents(own: Execute, table: str) -> Iterator[tuple[str, str]]:
    """Yield the tables to which `table` refers, each with the ON DELETE action."""
    for key in own(f"PRAGMA main.foreign_key_list({quoted(table)})"):
        yield folded(key[2]), key[6]


def _guard_others(own: Execute, dropped: set[str]) -> list[str]:
    """Create temporary triggers that abort changes to tables not in `dropped`; return their names.

    None is created unless a foreign key to a dropped table has an ON DELETE action.

    DROP TABLE deletes the table's rows first. Actions and triggers can carry that to any table.
    """
    tables = [name for (name,) in own(_TABLES) if not name.startswith(("sqlite_", "_raft_"))]
    keys = (key for table in tables for key in _parents(own, table))
    if not any(parent in dropped and action in _ACTIONS for parent, action in keys):
        return []
    guards: list[str] = []
    for table in (each for each in tables if folded(each) not in dropped):
        reason = _CASCADE.format(table).replace("'", "''")
        for event in ("INSERT", "UPDATE", "DELETE"):
            guards.append(f"_raft_drop_{len(guards)}")
            own(
                f"CREATE TEMP TRIGGER {guards[-1]} BEFORE {event} ON main.{quoted(table)} "
                f"BEGIN SELECT RAISE(ABORT, '{reason}'); END"
            )
    return guards


def _count(own: Execute, source: str, *parameters: str) -> int | None:
    """Count the rows of `source`; return None if the user's schema or rows make that fail."""
    try:
        ((count,),) = own(f"SELECT count(*) FROM {source}", parameters)  # noqa: S608 -- Quoted.
    except UnicodeError:
        return None
    except StateMachineFailed as failure:
        if code_of(failure) not in (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_TOOBIG):
            raise
        return None
    return int(count)


@frozen
class _BrokenKeys:
    """The violations of foreign keys in the database.

    Attributes:
        rows: by table, the number of references that lead to no row.
        mismatched: the tables with a foreign key to columns that are missing or not unique.
    """

    rows: dict[str, int]
    mismatched: list[str]

    @classmethod
    def find(cls, own: Execute) -> _BrokenKeys:
        """Check the foreign keys of all tables, and return the violations."""
        found = cls({}, [])
        tables = [name for (name,) in own(_TABLES)]
        known = set(map(folded, tables))
        for table in tables:
            count = _count(own, "pragma_foreign_key_check(?)", table)
            # SQLite reports a missing table only through the rows that refer to it.
            if count is None or any(parent not in known for parent, _ in _parents(own, table)):
                found.mismatched.append(table)
            if count:
                found.rows[table] = count
        return found

    def refusal(self, before: _BrokenKeys) -> str:
        """Return the text of a refusal if there are more violations now than `before`, or else "".

        Earlier violations are tolerated, since a loaded database may have some.
        """
        if len(self.mismatched) > len(before.mismatched):
            table = next(each for each in self.mismatched if each not in before.mismatched)
            return f"a foreign key of {table} would refer to columns that are missing or not unique"
        if sum(self.rows.values()) > sum(before.rows.values()):
            table = next(each for each, n in self.rows.items() if n > before.rows.get(each, 0))
            return f"{self.rows[table]} of the references of {table} would lead to no row"
        return ""
