"""Names, values and expressions, with a liking for the extreme ones."""

from __future__ import annotations

import math
import random
import struct
from typing import Any, Final

LARGEST_ID: Final = 2**63 - 1

TABLES: Final = (
    *("item", "Post", "log", "changes", "Ärzte", "ärzte", "İl", "\u212aelvin", "表", 'a"b', "it's"),
    *("order", "two words", "temp", "main", "x;--", ":a"),
)
COLUMNS: Final = (
    *("a", "b", "c", "id", "Größe", "rowid", "_ROWID_", "oid", "random", "from", "q?", "rootpage"),
)
TYPES: Final = ("", "INTEGER", "INT", "REAL", "TEXT", "BLOB", "NUMERIC", "VARCHAR(5)", "DATE")
STRICT_TYPES: Final = ("INTEGER", "INT", "REAL", "TEXT", "BLOB", "ANY", "ANY")

_ORDINARY: Final = (None, 0, 1, 1, 2, 2, 3, 4, 5, -1, 1.5, "a", "B", "UTC", '{"k": [1, 2]}', "[3]")
_EXTREME: Final = (
    *(LARGEST_ID, LARGEST_ID, LARGEST_ID - 1, -(2**63), 2**53 + 1, 0.1, -0.0, 5e-324, 1e308),
    *(math.inf, -math.inf, "", "a\0b", "é😀", "'\";--", "\r\n", ":a ?", "1e3", " 1", "2024-02-29"),
    *("rollback", "x" * 70_000, b"", b"\xff\0", b"[1]"),
)
_UNBINDABLE: Final = (True, math.nan, 2**63)

_PURE: Final = (
    *("abs({})", "length({})", "lower({})", "typeof({})", "quote({})", "hex(substr({}, 1, 9))"),
    *("coalesce({}, {})", "nullif({}, {})", "max({}, {})", "round({}, 2)", "iif({}, {}, {})"),
    *("({} + {})", "({} * {})", "({} / {})", "({} % {})", "substr({} || {}, 1, 99)", "(- {})"),
    *("({} < {})", "({} IS {})", "({} LIKE 'a%')", "({} IN (1, 2, {}))", "({} COLLATE NOCASE)"),
    *("CAST({} AS TEXT)", "CAST({} AS INTEGER)", "CAST({} AS REAL)", "CAST({} AS BLOB)"),
    *("CASE {} WHEN 1 THEN {} END", "printf('%.3s', {})", "unicode({})", "trim({})"),
)
_JSON: Final = (
    *("json_extract(json_quote({}), '$')", "json_valid({})", "json_array(typeof({}))"),
    *("json_extract(iif(json_valid({0}), {0}, '1'), '$.k')", "(json_quote({}) ->> '$')"),
)
_DATES: Final = ("date({})", "strftime('%Y', {})", "datetime({}, 'unixepoch')", "julianday({})")


def quoted(name: str) -> str:
    """Return a name in double quotes."""
    return '"' + name.replace('"', '""') + '"'


def literal(value: Any) -> str:
    """Return SQL for a value."""
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, str):
        if "\0" in value:
            return f"CAST(x'{value.encode().hex()}' AS TEXT)"
        return "'" + value[:2000].replace("'", "''") + "'"
    return "NULL" if value is None else f"({value!r})".replace("inf", "9e999")


class Expressions:
    """Writes expressions. Each seed has its own set of `features`, so that rare ones meet often."""

    def __init__(self, rng: random.Random, features: frozenset[str]) -> None:
        """Draw from `rng`."""
        self.rng, self.features = rng, features
        self.forms = _PURE + _JSON * 3 * ("json" in features) + _DATES * ("dates" in features)

    def happens(self, probability: float, feature: str = "") -> bool:
        """Return True with this probability, if the seed has the feature."""
        return (not feature or feature in self.features) and self.rng.random() < probability

    def name(self, name: str) -> str:
        """Return one of the spellings of a name."""
        if self.happens(0.2):
            name = "".join(each.swapcase() if each.isascii() else each for each in name)
        return self.rng.choice([quoted(name), quoted(name), f"[{name}]", f"`{name}`"])

    def value(self, is_bound: bool = False) -> Any:
        """Return a value for a literal, or for a parameter."""
        if not self.happens(0.25, "extreme values"):
            return self.rng.choice(_ORDINARY)
        if self.happens(0.15):
            (real,) = struct.unpack("d", self.rng.randbytes(8))
            return self.rng.uniform(0, 100) if math.isnan(real) or self.happens(0.5) else real
        return self.rng.choice(_EXTREME + _UNBINDABLE * is_bound)

    def constant(self) -> str:
        """Return an expression without columns."""
        return "CAST(x'4bf6' AS TEXT)" if self.happens(0.03, "latin-1") else literal(self.value())

    def of(self, columns: list[str], depth: int = 2) -> str:
        """Return a deterministic expression of `columns`, which are SQL already."""
        if not depth or self.happens(0.3):
            return self.rng.choice(columns) if columns and self.happens(0.7) else self.constant()
        form = self.rng.choice(self.forms)
        return form.format(*(self.of(columns, depth - 1) for _ in range(3)))
