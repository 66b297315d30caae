"""The order service of `orders.py` on PostgreSQL, at READ COMMITTED."""

from contextlib import suppress
from typing import Any

TABLES = {
    "warehouses (id, name, takings)": ("id", 4, "n, repeat('w', 20), 0.0"),
    "districts (id, name, takings, next_order)": ("id", 40, "n, repeat('d', 20), 0.0, {orders}"),
    "items (id, name, price)": ("id", 5000, "n, repeat('i', 24), (100 + n) * 0.01"),
    "customers (id, name, address, balance, last_order)": (
        "id",
        12_000,
        "n, repeat('c', 20), repeat('a', 100), 0.0, NULL::int",
    ),
    "stock (warehouse, item, quantity, sold, shelf)": (
        "warehouse, item",
        20_000,
        "n / 5000, n % 5000, 50, 0, repeat('s', 24)",
    ),
    "orders (district, id, customer, placed, address, total)": (
        "district, id",
        "{orders}",
        "n % 12000 / 300, n, n % 12000, now(), repeat('a', 100), 29.70",
    ),
    "lines (district, id, item, quantity, amount)": (
        "district, id, item",
        "3 * {orders}",
        "n / 3 % 12000 / 300, n / 3, n % 3, 1, 9.90",
    ),
}
"""The primary key, the number of rows, and the n-th row of each table that begins with rows."""
OTHERS = """
ALTER TABLE lines ALTER amount SET NOT NULL;
CREATE TABLE payments (customer int, paid timestamptz, amount numeric, id serial PRIMARY KEY);
CREATE TABLE jobs (number int, id serial PRIMARY KEY);
CREATE TABLE mailed (id int PRIMARY KEY, at timestamptz);
ALTER DATABASE postgres SET random_page_cost = 1.1
"""
NEW_ORDER = """
UPDATE districts SET next_order = next_order + 1 WHERE id = %(buyer)s / 300
RETURNING next_order INTO _number;
WITH locked AS (
    SELECT item FROM stock WHERE warehouse = %(buyer)s / 3000 AND item = ANY(%(items)s)
    ORDER BY item FOR UPDATE)
UPDATE stock SET quantity = mod(quantity - n + 81, 91) + 10, sold = sold + n
FROM unnest(%(items)s, %(counts)s) given(i, n)
WHERE warehouse = %(buyer)s / 3000 AND item = i AND (SELECT count(*) FROM locked) > 0;
WITH added AS (
    INSERT INTO lines
    SELECT %(buyer)s / 300, %(number)s, i, n, n * (SELECT price FROM items WHERE id = i)
    FROM unnest(%(items)s, %(counts)s) given(i, n) RETURNING amount)
SELECT sum(amount) FROM added INTO _result;
WITH found AS (
    UPDATE customers SET last_order = %(number)s WHERE id = %(buyer)s RETURNING address)
INSERT INTO orders
SELECT %(buyer)s / 300, %(number)s, %(buyer)s, now(), address, %(result)s FROM found"""
PAY = """
UPDATE customers SET balance = balance - %(amount)s WHERE id = %(buyer)s
RETURNING balance INTO _result;
INSERT INTO payments VALUES (%(buyer)s, now(), %(amount)s);
UPDATE districts SET takings = takings + %(amount)s WHERE id = %(buyer)s / 300;
UPDATE warehouses SET takings = takings + %(amount)s WHERE id = %(buyer)s / 3000"""
CALLS = {
    "new_order": ("_buyer int, _items int[], _counts int[]", NEW_ORDER),
    "pay": ("_buyer int, _amount numeric", PAY),
}
STATUS = """
SELECT item, quantity, amount FROM customers c
JOIN lines l ON (district, l.id) = (c.id / 300, last_order) WHERE c.id = %(buyer)s ORDER BY item"""
TAKE = """
DELETE FROM jobs WHERE id = (SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
RETURNING number"""
MARK = "INSERT INTO mailed VALUES (%s, now()) ON CONFLICT (id) DO UPDATE SET at = now()"
SUMS = """
SELECT (SELECT sum(takings) FROM warehouses), (SELECT sum(takings) FROM districts),
    (SELECT sum(quantity * sold) FROM stock), (SELECT count(*) FROM orders),
    (SELECT count(*) FROM payments), (SELECT sum(id) FROM mailed)"""


class SqlShop:
    """One connection. It calls stored functions, or runs their statements in a transaction."""

    def __init__(self, connection: Any, has_functions: bool = False) -> None:
        from psycopg.errors import NotNullViolation

        self.execute, self.transaction = connection.execute, connection.transaction
        self.has_functions, self.unknown_item = has_functions, NotNullViolation

    def fill(self, orders: int) -> None:
        for table, (key, count, row) in TABLES.items():
            rows = f"SELECT {row} FROM generate_series(0, {count} - 1) n"
            self.execute(f"CREATE TABLE {table} AS {rows.format(orders=orders)}")
            self.execute(f"ALTER TABLE {table.split()[0]} ADD PRIMARY KEY ({key})")
        self.execute(OTHERS)
        for name, (parameters, text) in CALLS.items():
            body = text.replace("%(", "_").replace(")s", "")
            self.execute(
                f"CREATE FUNCTION {name}({parameters}) RETURNS numeric LANGUAGE plpgsql AS $$ "
                f"DECLARE _number int; _result numeric; BEGIN {body}; RETURN _result; END $$"
            )
        self.execute("VACUUM ANALYZE items, customers, stock, orders, lines")

    def call(self, name: str, **given: object) -> object:
        if name == "status":
            return self.execute(STATUS, given).fetchall()
        with suppress(self.unknown_item):
            if self.has_functions:
                places = ", ".join(["%s"] * len(given))
                return self.execute(f"SELECT {name}({places})", [*given.values()]).fetchone()[0]
            with self.transaction():
                for each in CALLS[name][1].split(";"):
                    statement, _, variable = each.partition(" INTO _")
                    cursor = self.execute(statement, given)
                    given[variable] = variable and cursor.fetchone()[0]
            return given["result"]
        return None

    def job(self, number: int) -> None:
        self.execute("INSERT INTO jobs VALUES (%s)", [number])
        while not self.take():
            pass

    def take(self) -> bool:
        with self.transaction():
            if taken := self.execute(TAKE).fetchone():
                self.mark_mailed(*taken)
        return bool(taken)

    def put_backlog(self, start: int, end: int) -> None:
        self.execute("INSERT INTO jobs SELECT generate_series(%s::int, %s::int)", [start, end - 1])

    def drain(self) -> None:
        while self.take():
            pass

    def mark_mailed(self, number: int) -> None:
        self.execute(MARK, [number])

    def report(self) -> object:
        statement = "SELECT customer % 100, sum(total) FROM orders GROUP BY 1"
        return dict(self.execute(statement).fetchall())

    report_columns = report

    def sums(self) -> object:
        return list(self.execute(SUMS).fetchone())
