"""Commands and queries that fit the present schema most of the time."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Final

from attrs import Factory, evolve, frozen

from tests.simulators.sql.expressions import (
    COLUMNS,
    LARGEST_ID,
    STRICT_TYPES,
    TABLES,
    TYPES,
    Expressions,
    literal,
    quoted,
)
from tests.simulators.sql.model import Model, Statement

FEATURES: Final = (
    *("json", "dates", "extreme values", "latin-1", "odd names", "foreign keys", "generated"),
    *("strict", "without rowid", "triggers", "views", "indexes", "alter", "drop", "rebuild"),
    *("pragmas", "forbidden", "temporary", "parameters", "largest id", "signals"),
)

_ACTIONS: Final = ("CASCADE", "CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION")
_CONFLICTS: Final = ("", "", "", "OR REPLACE", "OR IGNORE", "OR FAIL", "OR ROLLBACK")

# Each statement with the word that its refusal must have.
_FORBIDDEN: Final = {
    "ATTACH ':memory:' AS other": "attach",
    "DETACH other": "detach",
    "CREATE TABLE other.t (a)": "other",
    "ANALYZE": "analyze",
    "VACUUM": "vacuum",
    "SAVEPOINT s": "transaction",
    "COMMIT": "transaction",
    "SELECT random()": "random",
    "SELECT date('now', 'localtime')": "localtime",
    "SELECT count(*) FROM _raft_notes": "_raft_",
    "CREATE TABLE refers (a REFERENCES _raft_notes (b))": "_raft_",
    "CREATE TABLE late (a REFERENCES late DEFERRABLE INITIALLY DEFERRED)": "deferred",
    "CREATE VIRTUAL TABLE words USING fts5(a)": "virtual",
    "EXPLAIN SELECT 1": "explain",
    "PRAGMA foreign_keys = OFF": "foreign_keys",
    "PRAGMA recursive_triggers = ON": "recursive_triggers",
    "PRAGMA writable_schema = ON": "writable_schema",
    "PRAGMA user_version = 20240101120000": "user_version",
    "SELECT * FROM pragma_page_count": "page_count",
}
_TEMPORARY: Final = (
    *("CREATE TEMP TABLE {new} (a)", "CREATE TABLE temp.{new} (a)", "PRAGMA temp.user_version = 1"),
    *('CREATE TABLE "TEMP".{new} AS SELECT 1 AS a', "CREATE VIEW [temp].{new} AS SELECT 1 AS a"),
    "CREATE TRIGGER temp.{new} AFTER INSERT ON {table} BEGIN DELETE FROM {table}; END",
    "CREATE TEMPORARY TRIGGER {new} AFTER INSERT ON {table} BEGIN SELECT 1; END",
)


@frozen
class Table:
    """A table or view that exists, in SQL: its name, all its columns, and those to write."""

    name: str
    columns: list[str]
    written: list[str]
    stored_name: str = ""
    keys: list[str] = Factory(list)


class Statements(Expressions):
    """Writes commands and queries for the schema that `model` has at that moment."""

    def __init__(self, rng: random.Random, model: Model) -> None:
        """Choose the features of this seed."""
        share = rng.choice([0.3, 0.6, 0.9])
        super().__init__(rng, frozenset(each for each in FEATURES if rng.random() < share))
        self.model, self.count = model, 0
        is_odd = "odd names" in self.features
        self.table_names = rng.sample(TABLES if is_odd else TABLES[:4], 4)
        self.column_names = COLUMNS if is_odd else COLUMNS[:4]
        kinds: list[tuple[Callable[[], Any], int, str]] = [
            *((self.create_table, 5, ""), (self.insert, 25, ""), (self.update, 8, "")),
            *((self.delete, 3, ""), (self.select, 4, ""), (self.bound, 10, "parameters")),
            *((self.create_index, 4, "indexes"), (self.create_view, 2, "views")),
            *((self.create_trigger, 4, "triggers"), (self.alter, 6, "alter")),
            *((self.drop, 3, "drop"), (self.pragma, 2, "pragmas")),
            *((self.forbidden, 2, "forbidden"), (self.temporary, 1, "temporary")),
            (self.largest_id, 2, "largest id"),
        ]
        allowed = {"", *self.features}
        self.kinds = [each for each, n, feature in kinds if feature in allowed for _ in range(n)]

    def command(self) -> list[Statement]:
        """Return the statements of one command."""
        if not self.model.names("table"):
            return [Statement(self.create_table())]
        if self.happens(0.04, "rebuild"):
            return self.rebuild()
        made = [self.rng.choice(self.kinds)() for _ in range(self.rng.choice([1, 1, 1, 1, 2, 3]))]
        found = [Statement(each) if isinstance(each, str) else each for each in made]
        # A refusal names the first statement that fails, so a forbidden one stands alone.
        return [self._decorated(each) for each in [f for f in found if f.refusal][:1] or found]

    def _decorated(self, statement: Statement) -> Statement:
        if not self.happens(0.1):
            return statement
        before = self.rng.choice(["/* ; ? */", "-- :x '\n", "\n\t", ";"])
        after = self.rng.choice(["", ";", "; -- end", " /* open"])
        return evolve(
            statement, sql=before + statement.sql + after * ("CREATE" not in statement.sql)
        )

    def query(self) -> Statement:
        """Return a query."""
        table = self.table(with_views=True)
        if self.happens(0.15, "pragmas"):
            return Statement(
                self.rng.choice(
                    [
                        *("PRAGMA user_version", "SELECT * FROM pragma_application_id"),
                        f"PRAGMA table_xinfo({table.name})",
                        f"PRAGMA foreign_key_list({table.name})",
                        f"SELECT count(*) FROM pragma_index_list({literal(table.stored_name)})",
                    ]
                )
            )
        if self.happens(0.2, "parameters"):
            return self._with_parameters("SELECT {}", 3)
        return Statement(self.select() if self.happens(0.6) else f"SELECT * FROM {table.name}")

    def table(self, with_views: bool = False) -> Table:
        """Return one that exists, if there is any."""
        names = self.model.names("table") + self.model.names("view") * with_views
        name = self.rng.choice(names or self.table_names)
        found = self.model.columns(name) or [("a", False, False)]
        return Table(
            self.name(name),
            [self.name(each) for each, _, _ in found],
            [self.name(each) for each, _, is_generated in found if not is_generated],
            name,
            [self.name(each) for each, is_key, _ in found if is_key],
        )

    def fresh(self) -> str:
        """Return a name that nothing has."""
        self.count += 1
        return quoted(f"{self.rng.choice(self.table_names)}{self.count}")

    def column(self, name: str, others: list[str], is_strict: bool = False) -> str:
        """Return the definition of a column."""
        parts = [name, self.rng.choice(STRICT_TYPES if is_strict else TYPES)]
        if others and self.happens(0.2, "generated"):
            parts += [f"AS ({self.of(others)})", self.rng.choice(["", "", "STORED", "NOT NULL"])]
            if self.happens(0.2, "foreign keys"):
                parts.append(f"REFERENCES {self.table().name} ON DELETE CASCADE")
            return " ".join(parts)
        if self.happens(0.3):
            parts.append(f"DEFAULT ({self.constant() if self.happens(0.8) else 'raft_index()'})")
        if self.happens(0.15):
            parts.append(f"CHECK ({self.of([name, *others])} IS NOT 2)")
        if self.happens(0.2):
            parts.append(self.rng.choice(["NOT NULL", "UNIQUE", "COLLATE NOCASE", "COLLATE RTRIM"]))
        if self.happens(0.3, "foreign keys"):
            parts.append(f"REFERENCES {self.table().name} ON DELETE {self.rng.choice(_ACTIONS)}")
            parts.append(f"ON UPDATE {self.rng.choice(_ACTIONS)}")
        return " ".join(parts)

    def create_table(self) -> str:
        """Return CREATE TABLE."""
        name = self.name(self.rng.choice(self.table_names))
        if self.model.names("table") and self.happens(0.1):
            return f"CREATE TABLE {name} AS SELECT * FROM {self.table().name}"
        names = [
            quoted(each) for each in self.rng.sample(self.column_names, self.rng.randint(2, 4))
        ]
        is_strict = self.happens(0.3, "strict")
        options = ["STRICT"] * is_strict
        parts = [self.column(each, names[:at], is_strict) for at, each in enumerate(names)]
        if self.happens(0.1):
            parts.append(f"CHECK ({name}.{names[1]} IS NOT 5)")
        if self.happens(0.15, "foreign keys"):
            parent = self.table()
            target = f"{parent.name} ({', '.join((parent.keys + parent.columns * 2)[:2])})"
            parts.append(f"FOREIGN KEY ({names[0]}, {names[1]}) REFERENCES {target}")
            parts.append(f"UNIQUE ({names[0]}, {names[1]})")
        if self.happens(0.3, "without rowid"):
            options.append("WITHOUT ROWID")
            parts.append(f"PRIMARY KEY ({names[0]} {self.rng.choice(['', 'DESC'])})")
        elif self.happens(0.7):
            key = self.rng.choice(
                ["INTEGER {}", "INTEGER {} AUTOINCREMENT", "INT {}", "INTEGER {} DESC"]
            )
            parts[0] = f"{names[0]} {key.format('PRIMARY KEY')}"
        return f"CREATE TABLE {name} ({', '.join(parts)}) {', '.join(options)}"

    def create_index(self) -> str:
        """Return CREATE INDEX, or REINDEX."""
        table = self.table()
        if self.happens(0.1):
            return self.rng.choice(["REINDEX", "REINDEX NOCASE", f"REINDEX {table.name}"])
        keys = ", ".join(self.of(table.columns) for _ in range(self.rng.randint(1, 2)))
        where = f"WHERE {self.of([f'{table.name}.{table.columns[0]}'])}" * self.happens(0.3)
        unique = "UNIQUE" * self.happens(0.15)
        return f"CREATE {unique} INDEX {self.fresh()} ON {table.name} ({keys}) {where}"

    def create_view(self) -> str:
        """Return CREATE VIEW."""
        table = self.table(with_views=True)
        columns = f"{self.of(table.columns)} AS a, {self.rng.choice(table.columns)} AS b"
        return f"CREATE VIEW {self.fresh()} AS SELECT {columns} FROM {table.name}"

    def create_trigger(self) -> str:
        """Return CREATE TRIGGER."""
        table, event = self.table(with_views=True), self.rng.choice(["INSERT", "UPDATE", "DELETE"])
        is_view = table.stored_name in self.model.names("view")
        time = "INSTEAD OF" if is_view else self.rng.choice(["AFTER", "AFTER", "BEFORE"])
        row = [f"{'old' if event == 'DELETE' else 'new'}.{each}" for each in table.columns]
        target = self.table()
        column, where = self.rng.choice(target.written), self.of(target.columns)
        action = self.rng.choice(["ABORT, 'no'", "FAIL, 'no'", "ROLLBACK, 'no'", "IGNORE"])
        body = self.rng.choice(
            [
                f"INSERT INTO {target.name} ({column}) VALUES ({self.of(row)})",
                f"UPDATE {target.name} SET {column} = {self.of(row)} WHERE {where}",
                f"DELETE FROM {target.name} WHERE {column} = {self.of(row)}",
                f"SELECT RAISE({action}) WHERE {self.of(row)} = 1",
            ]
        )
        return f"CREATE TRIGGER {self.fresh()} {time} {event} ON {table.name} BEGIN {body}; END"

    def alter(self) -> str:
        """Return ALTER TABLE, also in forms that only newer versions of SQLite have."""
        table, name = self.table(), quoted(self.rng.choice(self.column_names))
        column, added = self.rng.choice(table.columns), self.column(name, table.columns, True)
        change = self.rng.choice(
            [
                *[f"ADD COLUMN {added}"] * 4,
                f"RENAME TO {self.name(self.rng.choice(self.table_names))}",
                *(f"RENAME COLUMN {column} TO {name}", f"DROP COLUMN {column}"),
                f"ALTER COLUMN {column} {self.rng.choice(['SET', 'DROP'])} NOT NULL",
                f"ADD CONSTRAINT rule CHECK ({self.of(table.columns)} IS NOT 3)",
                "DROP CONSTRAINT rule",
            ]
        )
        return f"ALTER TABLE {'main.' * self.happens(0.2)}{table.name} {change}"

    def drop(self) -> str:
        """Return DROP."""
        kind = self.rng.choice(["table", "table", "index", "view", "trigger"])
        name = self.name(self.rng.choice(self.model.names(kind) or ["nothing"]))
        return f"DROP {kind.upper()} {'IF EXISTS ' * self.happens(0.3)}{name}"

    def rebuild(self) -> list[Statement]:
        """Return the steps of sqlite.org/lang_altertable.html#otheralter, or a careless form."""
        table, fresh = self.table(), self.fresh()
        definition = self.model.definition(table.stored_name)
        names = ", ".join(table.written)
        where = f"WHERE {self.of(table.columns)}" * self.happens(0.2)
        steps = [
            f"CREATE TABLE {fresh} {definition[definition.index('(') :]}",
            f"INSERT INTO {fresh} ({names}) SELECT {names} FROM {table.name} {where}",
            f"DROP TABLE {table.name}",
            f"ALTER TABLE {fresh} RENAME TO {quoted(table.stored_name)}",
            *[self.rng.choice([self.update, self.delete, self.insert])()] * self.happens(0.3),
        ]
        if self.happens(0.5):
            steps.insert(self.rng.choice([0, 3]), "PRAGMA legacy_alter_table = ON")
        if self.happens(0.8):
            off = self.rng.choice(["foreign_keys=OFF", "main.FOREIGN_KEYS(0)", "foreign_keys='no'"])
            steps = [f"PRAGMA {off}", *steps, "PRAGMA foreign_keys = ON"]
        return [Statement(each) for each in steps]

    def _returning(self, table: Table) -> str:
        return f"RETURNING {self.of(table.columns)}" if self.happens(0.2) else ""

    def insert(self) -> str:
        """Return INSERT."""
        table = self.table(with_views=self.happens(0.2))
        columns = self.rng.sample(table.written, self.rng.randint(1, len(table.written)))
        head = f"INSERT {self.rng.choice(_CONFLICTS)} INTO {table.name} ({', '.join(columns)})"
        if self.happens(0.2):
            source = self.table(with_views=True)
            values = ", ".join(self.of(source.columns) for _ in columns)
            return f"{head} SELECT {values} FROM {source.name} LIMIT 5"
        rows = (", ".join(self.of([], 1) for _ in columns) for _ in range(self.rng.randint(1, 3)))
        upsert = f"ON CONFLICT DO UPDATE SET {columns[0]} = {self.constant()}" * self.happens(0.1)
        return f"{head} VALUES ({'), ('.join(rows)}) {upsert} {self._returning(table)}"

    def update(self) -> str:
        """Return UPDATE."""
        table = self.table(with_views=self.happens(0.2))
        if self.happens(0.05):
            return f"UPDATE sqlite_sequence SET seq = {self.rng.choice([0, 50, 'NULL', 'name'])}"
        change = f"SET {self.rng.choice(table.written)} = {self.of(table.columns)}"
        if self.happens(0.1):
            change += f" FROM (SELECT 1 AS one FROM {self.table().name} LIMIT 2)"
        rest = f"WHERE {self.of(table.columns)} {self._returning(table)}"
        return f"UPDATE {self.rng.choice(_CONFLICTS)} {table.name} {change} {rest}"

    def delete(self) -> str:
        """Return DELETE."""
        table = self.table()
        where = f"WHERE {self.of(table.columns)}" * self.happens(0.9)
        return f"DELETE FROM {table.name} {where} {self._returning(table)}"

    def select(self) -> str:
        """Return SELECT, mostly without an order."""
        table, other = self.table(with_views=True), self.table()
        one, two = self.of(table.columns), self.of(table.columns)
        return self.rng.choice(
            [
                f"SELECT {one} FROM {table.name} WHERE {two} LIMIT 4",
                f"SELECT group_concat(typeof({one})) FROM {table.name} GROUP BY {two} + 0",
                f"SELECT {one}, row_number() OVER (ORDER BY {two}) FROM {table.name} LIMIT 4",
                f"SELECT count(*) FROM {table.name} AS x NATURAL JOIN {other.name} AS y",
                f"SELECT key, type FROM {table.name}, json_each(json_array(typeof({one}))) LIMIT 4",
                "SELECT type, name, sql FROM sqlite_schema WHERE name != '_raft_notes'",
            ]
        )

    def largest_id(self) -> str:
        """Return a statement that gives a row the largest id, or the one before."""
        table, number = self.table(), LARGEST_ID - self.happens(0.3)
        column = self.rng.choice([*table.keys, "rowid", "_rowid_", "oid"])
        if self.happens(0.7):
            head = f"INSERT {self.rng.choice(_CONFLICTS)} INTO {table.name} ({column})"
            return f"{head} VALUES ({number}){', (NULL)' * self.rng.randrange(3)}"
        return f"UPDATE OR REPLACE {table.name} SET {column} = {number}"

    def bound(self) -> Statement:
        """Return INSERT with parameters."""
        table = self.table()
        head = f"INSERT INTO {table.name} ({', '.join(table.written)})"
        return self._with_parameters(head + " VALUES ({})", len(table.written))

    def _with_parameters(self, form: str, count: int) -> Statement:
        styles = self.rng.choice(["?", ":", "$", "@", "N", "?:$@N"])
        places, numbers, keys = list[str](), list[int](), dict[str, int]()
        for _ in range(count):
            style, highest = self.rng.choice(styles), max(numbers, default=0)
            if style in "?N":
                numbers.append(highest + 1 if style == "?" else self.rng.randint(1, count))
                places.append("?" if style == "?" else f"?{numbers[-1]}")
            else:
                places.append(style + self.rng.choice(["a", "b", "1", "2", "größe", "x::y"]))
                numbers.append(keys.setdefault(places[-1], highest + 1))
        sql = form.replace("{}", ", ".join(places))
        if self.happens(0.3):
            names = [each[1:] for each in places if not self.happens(0.05)]
            return Statement(sql, {each: self.value(is_bound=True) for each in names})
        values = [self.value(is_bound=True) for _ in range(max(numbers) - self.happens(0.05))]
        numbered = form.replace("{}", ", ".join(f"?{each}" for each in numbers))
        return Statement(sql, values, plain=numbered)

    def pragma(self) -> str:
        """Return a PRAGMA that a command may use."""
        name = self.rng.choice(["user_version", "main.USER_VERSION", "application_id"])
        number = self.rng.choice([0, 7, -1, 2**31 - 1, "0x10", "'3'"])
        return self.rng.choice(
            [
                *(f"PRAGMA {name} = {number}", f"PRAGMA {name}({number})", f"PRAGMA {name}"),
                *("SELECT * FROM pragma_user_version", "PRAGMA foreign_keys = ON"),
                f"PRAGMA foreign_key_check({self.table().name})",
            ]
        )

    def forbidden(self) -> Statement:
        """Return a statement that the machine must refuse."""
        sql = self.rng.choice(list(_FORBIDDEN))
        return Statement(sql, refusal=_FORBIDDEN[sql])

    def temporary(self) -> Statement:
        """Return a statement that makes something on one connection only."""
        sql = self.rng.choice(_TEMPORARY).format(new=self.fresh(), table=self.table().name)
        return Statement(sql, refusal="temporary")
