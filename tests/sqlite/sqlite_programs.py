"""Ordinary programs for Python's `sqlite3`. Each gets a connection to the database of `SHOP`.

One that has another outcome in a cluster says so with `differs`: the row of the reference that
describes the difference, and the cluster's result, or a part of its refusal.
"""

import json
import uuid
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum

SHOP = """
CREATE TABLE customer (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE, born DATE);
CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT, price REAL CHECK (price >= 0), version INT);
CREATE TABLE sale (customer REFERENCES customer ON DELETE CASCADE, item, count INT, made TEXT);
CREATE TABLE anything (value);
INSERT INTO customer VALUES (1, 'Ada', '1815-12-10'), (2, 'Grace', '1906-12-09'), (3, 'Åsa', NULL);
INSERT INTO item VALUES (1, 'pen', 1.5, 1), (2, 'ink', 12.25, 1), (3, 'Pad', 4, 1);
INSERT INTO sale VALUES (1, 1, 3, '2030-05-01 09:00:00'), (1, 2, 1, '2030-05-01 17:00:00'),
    (2, 1, 7, '2030-06-02 08:00:00');
"""
NUMBERS = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)"
PROGRAMS = []


def same(function):
    PROGRAMS.append((function, "", None))


def differs(row, outcome):
    return lambda function: PROGRAMS.append((function, row, outcome))


def rows(db, sql, *parameters):
    return db.execute(sql, parameters).fetchall()


def stored(db, *values):
    db.executemany("INSERT INTO anything VALUES (?)", [(each,) for each in values])
    return rows(db, "SELECT value, typeof(value) FROM anything")


# Reading.


@same
def join_and_group(db):
    return rows(
        db,
        "SELECT c.name, total(count * price) FROM customer c LEFT JOIN sale ON customer = c.id "
        "LEFT JOIN item ON item = item.id GROUP BY c.id HAVING c.id < ? ORDER BY 2",
        9,
    )


@same
def names_of_columns(db):
    cursor = db.execute("SELECT *, price * 2, name AS title FROM item WHERE 0")
    return [each[0] for each in cursor.description], cursor.fetchall()


@same
def pages(db):
    return [rows(db, "SELECT id FROM item ORDER BY name LIMIT ? OFFSET ?", 2, at) for at in (0, 2)]


@same
def search(db):
    sql = "SELECT name FROM item WHERE name LIKE ? ESCAPE '!' OR name GLOB ?"
    return rows(db, f"{sql} ORDER BY name COLLATE NOCASE", "p%", "*k")


@same
def long_list_of_parameters(db):
    return rows(db, f"SELECT name FROM item WHERE id IN ({','.join('?' * 2000)})", *range(2000))


@same
def named_and_numbered_parameters(db):
    named = db.execute("SELECT :a + :a, @b", {"a": 1, "b": "x", "unused": 0}).fetchall()
    return named, rows(db, "SELECT ?2, ?1", 1, 2)


@same
def windows(db):
    return rows(db, "SELECT sum(count) OVER (ORDER BY made), rank() OVER (ORDER BY item) FROM sale")


@same
def recursion(db):
    return rows(db, f"{NUMBERS} SELECT sum(i), group_concat(i) FILTER (WHERE i < 4) FROM n", 50_000)


@same
def report_by_month(db):
    return rows(db, "SELECT strftime('%Y-%m', made), max(julianday(made)) FROM sale GROUP BY 1")


@same
def random_row_and_local_time_in_a_query(db):
    return len(rows(db, "SELECT date('now', 'localtime') FROM item ORDER BY random() LIMIT 1"))


@same
def description_of_a_table(db):
    return rows(db, "PRAGMA table_info(item)"), rows(db, "PRAGMA foreign_key_list(sale)")


@same
def plans_before_and_after_an_index(db):
    verbs = "SELECT * FROM item", "DELETE FROM item", "UPDATE item SET version = 0"
    plans = []
    for change in "SELECT 1", "CREATE INDEX by_price ON item (price)", "DROP INDEX by_price":
        db.executescript(change)
        for each in verbs:
            # The cache of `sqlite3` would keep the first plan.
            comment = f"-- {change}" if hasattr(db, "backup") else ""
            plan = rows(db, f"EXPLAIN QUERY PLAN {each} WHERE price = ? {comment}", 4)
            plans.append([step[3] for step in plan])
    return plans


# Values.


@same
def plain_values(db):
    return stored(db, None, True, 2**63 - 1, -(2**63), 0.1, "", "ä\0😀\r\n", b"", b"\0\xff")


@same
def special_floats(db):
    return stored(db, float("inf"), float("nan"), -0.0, 5e-324)


@same
def buffers(db):
    return stored(db, bytearray(b"a"), memoryview(b"b"))


@same
def integer_of_64_bits_without_sign(db):
    return stored(db, 2**63)


@same
def affinity(db):
    db.execute("INSERT INTO item VALUES ('7', 8, '9.50', '1.0')")
    return rows(db, "SELECT * FROM item WHERE id = ?", "7")


@same
def photo_of_two_megabytes(db):
    photo = bytes(range(250)) * 8000
    return stored(db, photo) == [(photo, "blob")]


@differs("a `date`, `time`", "isoformat()")
def date_as_parameter(db):
    return rows(db, "SELECT name FROM customer WHERE born <= ?", date(1815, 12, 10))


@same
def time_as_text(db):
    limit = datetime.fromisoformat("2030-05-01 09:30").isoformat(" ")
    return db.execute("DELETE FROM sale WHERE made < ?", [limit]).rowcount


@same
def documents(db):
    stored(db, json.dumps({"tags": ["a", "b"], "n": 1}))
    db.execute("UPDATE anything SET value = json_set(value, '$.n', (value ->> 'n') + 1)")
    return rows(
        db, "SELECT anything.value, atom FROM anything, json_each(anything.value, '$.tags')"
    )


# Writing.


@same
def insert_and_return_the_id(db):
    return rows(db, "INSERT INTO customer (name) VALUES (?) RETURNING id", "Bo")


@same
def many_inserts(db):
    return db.executemany("INSERT INTO anything VALUES (?)", zip(range(1000))).rowcount


@same
def optimistic_update_beside_a_trigger(db):
    db.executescript(
        "CREATE TRIGGER audit AFTER UPDATE ON item BEGIN INSERT INTO anything VALUES (old.id); END"
    )
    update = "-- bump\nUPDATE item SET version = version + 1 WHERE id = 1 AND version = 1"
    return [db.execute(update).rowcount for _ in range(2)]


@same
def delete_that_cascades(db):
    db.execute("PRAGMA foreign_keys = ON")
    return db.execute("DELETE FROM customer WHERE id = 1").rowcount


@same
def counts_of_other_statements(db):
    statements = [
        "CREATE TABLE copy AS SELECT * FROM item",
        "WITH old AS (SELECT 1) DELETE FROM copy WHERE id IN old",
        "DELETE FROM copy",
        "REPLACE INTO customer (id, name) VALUES (3, 'Asa')",
        "INSERT OR IGNORE INTO customer (name) VALUES ('Ada')",
    ]
    return [db.execute(each).rowcount for each in statements]


@same
def upsert(db):
    sql = (
        "INSERT INTO item (id, version) VALUES (?, 1) ON CONFLICT DO UPDATE SET version = version+1"
    )
    return db.executemany(sql, [(1,), (9,), (9,)]).rowcount


@same
def update_from_another_table(db):
    sold = "(SELECT item, sum(count) AS n FROM sale GROUP BY item)"
    return db.execute(f"UPDATE item SET version = n FROM {sold} WHERE item = id").rowcount


@same
def queue(db):
    take = "DELETE FROM item WHERE id = (SELECT min(id) FROM item) RETURNING name"
    return [rows(db, take) for _ in range(4)]


@same
def ids_are_reused_unless_they_autoincrement(db):
    db.execute("CREATE TABLE ticket (id INTEGER PRIMARY KEY AUTOINCREMENT)")
    for table in "ticket", "item":
        insert = f"INSERT INTO {table} DEFAULT VALUES;"
        db.executescript(f"{insert} DELETE FROM {table}; {insert}")


@same
def default_with_the_present_time(db):
    db.execute("CREATE TABLE visit (made DEFAULT CURRENT_TIMESTAMP)")
    db.execute("INSERT INTO visit DEFAULT VALUES")
    return rows(db, "DELETE FROM visit RETURNING made = datetime(made), made > '2020'")


@same
def transaction(db):
    db.executescript("BEGIN; UPDATE item SET price = price - 1; DELETE FROM sale; COMMIT")


@same
def transaction_that_fails(db):
    db.executescript("BEGIN; DELETE FROM sale; UPDATE item SET price = price - 2; COMMIT")


@same
def duplicate(db):
    db.execute("INSERT INTO customer (name) VALUES ('Ada')")


@same
def trigger_that_refuses(db):
    db.execute("CREATE TRIGGER keep BEFORE DELETE ON item BEGIN SELECT RAISE(ABORT, 'sold'); END")
    db.execute("DELETE FROM item")


@same
def misspelled_column(db):
    return rows(db, "SELECT nmae FROM item")


# The schema.


@same
def numbered_migrations(db):
    steps = [
        "ALTER TABLE item ADD COLUMN unit TEXT NOT NULL DEFAULT 'piece'",
        "ALTER TABLE item RENAME COLUMN name TO title",
        "ALTER TABLE item DROP COLUMN version",
    ]
    while (version := rows(db, "PRAGMA user_version")[0][0]) < len(steps):
        db.executescript(f"{steps[version]}; PRAGMA user_version = {version + 1}")


@same
def rebuild_of_a_table(db):
    db.executescript(
        """PRAGMA foreign_keys = OFF; BEGIN;
        CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT) STRICT;
        INSERT INTO new SELECT id, name FROM customer; DROP TABLE customer;
        ALTER TABLE new RENAME TO customer; COMMIT; PRAGMA foreign_keys = ON"""
    )


@same
def view_that_can_be_written(db):
    db.executescript(
        """CREATE VIEW names AS SELECT name FROM item;
        CREATE TRIGGER adding INSTEAD OF INSERT ON names
        BEGIN INSERT INTO item (name) VALUES (new.name); END"""
    )
    return db.execute("INSERT INTO names VALUES ('cap')").rowcount, rows(db, "SELECT * FROM names")


@same
def generated_column_and_index_of_an_expression(db):
    db.execute("ALTER TABLE item ADD COLUMN gross AS (round(price * 1.19, 2))")
    db.execute("CREATE UNIQUE INDEX one_name ON item (lower(name)) WHERE gross > 0")
    db.execute("INSERT INTO item (name, price) VALUES ('PAD', 1)")


@same
def keys_and_values_without_row_ids(db):
    db.execute("CREATE TABLE IF NOT EXISTS setting (key TEXT PRIMARY KEY, value) WITHOUT ROWID")
    db.executemany("REPLACE INTO setting VALUES (:k, :v)", [{"k": it, "v": 1} for it in "bab"])


# The differences.

CONNECTION = "`lastrowid`, `last_insert_rowid()`, `changes()`"


@differs(CONNECTION, "add RETURNING to the INSERT")
def id_of_the_last_insert(db):
    db.execute("INSERT INTO customer (name) VALUES ('Bo')")
    return rows(db, "SELECT last_insert_rowid()")


@differs(CONNECTION, 'use "rowcount"')
def count_of_the_last_update(db):
    db.execute("UPDATE item SET version = 2")
    return rows(db, "SELECT changes()")


@differs("a `datetime` as a parameter", 'value.isoformat(" ")')
def naive_datetime(db):
    limit = datetime.fromisoformat("2030-05-01 09:30")
    return db.execute("DELETE FROM sale WHERE made < ?", [limit]).rowcount


@differs("a `datetime` as a parameter", "is a datetime")
def datetime_with_a_zone(db):
    return stored(db, datetime(2030, 5, 1, tzinfo=UTC))


@differs("a `date`, `time`", "a Decimal would not come back equal")
def values_without_an_adapter(db):
    return stored(db, Decimal("1.50"), uuid.UUID(int=0))


@differs("a `date`, `time`", "a timedelta would not come back equal")
def duration_and_enum(db):
    return stored(db, timedelta(days=1), Enum("Color", {"RED": "red"}).RED)


@differs("parameters in another sequence", "type range is unsupported")
def range_of_parameters(db):
    return db.execute("SELECT ?, ?", range(2)).fetchall()


LARGE = "large values"


@differs(LARGE, "string or blob too big")
def video(db):
    db.execute("INSERT INTO anything VALUES (zeroblob(17000000))")


@differs(LARGE, "select larger values in a query")
def photo_that_is_returned(db):
    return len(rows(db, "INSERT INTO anything VALUES (zeroblob(2000000)) RETURNING value"))


@differs("the id `2**63 - 1`", "behind which there is none")
def largest_id(db):
    db.execute("INSERT INTO item (id) VALUES (?)", [2**63 - 1])


@differs("`'now'` in a write", "give it CURRENT_TIMESTAMP")
def today_beside_an_index_of_days(db):
    db.execute("CREATE INDEX by_day ON sale (date(made))")
    db.execute("UPDATE sale SET made = date('now')")


INSPECTION = "`PRAGMA integrity_check`"


@differs(INSPECTION, "PRAGMA integrity_check is not available")
def health_check(db):
    return rows(db, "PRAGMA integrity_check")


@differs(INSPECTION, "PRAGMA page_count is not available")
def size_of_the_file(db):
    return rows(db, "PRAGMA page_count")


@differs("`pragma_table_info`", "PRAGMA table_info is not available")
def stored_names_of_columns(db):
    db.execute("INSERT INTO anything SELECT name FROM pragma_table_info('item')")


@differs("`EXPLAIN` of a change", "EXPLAIN is available only for")
def check_of_a_definition(db):
    return len(rows(db, "EXPLAIN CREATE TABLE part (a)"))


@differs("`PRAGMA foreign_keys = OFF` by itself", "holds only within its command")
def keys_off_for_the_connection(db):
    db.execute("PRAGMA foreign_keys = OFF")


@differs("a reference to no row", "FOREIGN KEY constraint failed")
def sale_to_nobody(db):
    db.execute("INSERT INTO sale (customer) VALUES (99)")


@differs("`DROP TABLE` of a table that others refer to", "PRAGMA foreign_keys = OFF")
def drop_of_a_parent(db):
    db.execute("DROP TABLE customer")


@differs("`INITIALLY DEFERRED`", "must not be INITIALLY DEFERRED")
def deferred_key(db):
    db.execute("CREATE TABLE part (item REFERENCES item DEFERRABLE INITIALLY DEFERRED)")


@differs("`BEGIN`, `COMMIT`, `SAVEPOINT`", 'as one "many"')
def transaction_over_several_calls(db):
    db.execute("BEGIN IMMEDIATE")
    db.execute("UPDATE item SET price = ?", rows(db, "SELECT max(price) FROM item")[0])
    db.execute("COMMIT")


@differs("a failure in `OR FAIL`", [(3,)])
def script_that_fails_halfway(db):
    try:
        db.executescript("INSERT INTO item (id) VALUES (4); INSERT INTO item (id) VALUES (1)")
    except Exception:
        return rows(db, "SELECT count(*) FROM item")


@differs("the names of the columns of `RETURNING`", None)
def names_of_returned_columns(db):
    return db.execute("UPDATE item SET version = 2 WHERE 0 RETURNING id").description


@differs("more than 10,000 rows", "more than 10000 rows; add a LIMIT")
def export(db):
    return len(rows(db, f"{NUMBERS} SELECT i FROM n", 10_001))


@differs("a list of the tables", [("_raft_notes",)])
def list_of_tables(db):
    return rows(db, "SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name LIMIT 1")


VARYING = "`random()`, `'localtime'`, `sqrt()`"


@differs(VARYING, "use raft_uuid()")
def random_token(db):
    db.execute("INSERT INTO anything VALUES (hex(randomblob(16)))")


@differs(VARYING, "store dates in UTC")
def local_time_in_a_command(db):
    db.execute("UPDATE sale SET made = datetime('now', 'localtime')")


@differs("`create_function`", "no such function: REGEXP")
def own_function(db):
    getattr(db, "create_function", lambda *_: None)("regexp", 2, str.__eq__)
    return rows(db, "SELECT id FROM item WHERE name REGEXP 'pen'")


@differs("`PRAGMA journal_mode`", "PRAGMA journal_mode is not available")
def tuning(db):
    return rows(db, "PRAGMA journal_mode = WAL")


@differs("`VACUUM`", "raft sql load --replace")
def shrinking(db):
    db.execute("VACUUM")


@differs("`ANALYZE`", "ANALYZE is not available")
def statistics(db):
    db.execute("ANALYZE")


OTHER_TABLES = "temporary tables, `ATTACH`, and virtual tables"


@differs(OTHER_TABLES, "use an ordinary table")
def temporary_table(db):
    db.execute("CREATE TEMP TABLE chosen AS SELECT id FROM item")


@differs(OTHER_TABLES, "a cluster has one database")
def second_database(db):
    db.execute("ATTACH ':memory:' AS archive")


@differs(OTHER_TABLES, "virtual tables cannot be replicated")
def full_text_search(db):
    db.execute("CREATE VIRTUAL TABLE words USING fts5(text)")
