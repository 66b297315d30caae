"""Finds the placeholders that a statement compares with a number.

The arguments of `raft sql` are text. A numeric column converts such text, but an expression has no
affinity, and in SQLite every number is less than every text (sqlite.org/datatype3.html). Only what
is certainly a number counts here; for all other syntax, an argument stays text.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final

from attrs import Factory, define

from raft.machines.sqlite.tokens import COMMENT, LETTER, QUOTED, SPACE, folded, unquoted

NUMBER: Final = r"(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?"

_TOKEN: Final = re.compile(
    rf"{SPACE}|{COMMENT}|(?P<token>[xX]?{QUOTED}|{NUMBER}{LETTER}*+|\?[0-9]{{0,9}}|[:@]?{LETTER}++"
    r"|->>?|\|\||<<|>>|[<>=!]=|<>|.)",
    re.DOTALL,
)
_ORDERINGS: Final = frozenset({"<", "<=", ">", ">=", "between"})
_COMPARISONS: Final = _ORDERINGS | {"=", "==", "!=", "<>", "is", "in"}
_ARITHMETIC: Final = frozenset("+ - * / % & | << >> ~".split())
_OPERATORS: Final = _ARITHMETIC | {"||", "->", "->>", "."}
_SEPARATORS: Final = _COMPARISONS | frozenset(
    """, ; all and as by distinct else escape except from glob group having intersect isnull like
    limit match not notnull offset on or order regexp returning select set then union values when
    where window""".split()
)
_NUMERIC: Final = frozenset(
    """abs acos asin atan atan2 avg ceil ceiling changes cos count cume_dist degrees dense_rank exp
    floor instr json_array_length julianday last_insert_rowid length ln log log10 log2 mod ntile
    octet_length percent_rank pi pow power radians raft_random random rank round row_number sign sin
    sqrt sum tan total total_changes trunc unicode unixepoch""".split()
)
_CHOOSING: Final = frozenset({"coalesce", "ifnull", "max", "min", "nullif"})
"""The functions that return one of their arguments, without its affinity."""


@define
class _Operand:
    """Adjacent terms and their operators. A list is the content of parentheses, or of a CASE."""

    parts: list[str | list[_Item]] = Factory(list)


_Item = _Operand | str
_Use = tuple[bool, bool]
"""Whether a parameter stands in a comparison by order, and whether it also has other uses."""


def is_numeric_type(declared: str) -> bool:
    """Return whether a declared type is for numbers. Others, such as DATE, usually hold text."""
    return bool(re.search("int|real|floa|doub|numeric|decimal|bool", folded(declared)))


def numeric_uses(sql: str, columns: Callable[[], list[list[str]]]) -> dict[int, _Use]:
    """Return the parameters that `sql` compares with a number, by their position from 1.

    `columns` returns the table, name and declared type of all columns. It is called only if needed.
    """
    words = list(_numbered(sql))
    try:
        groups = list(_groups(_parse(iter(words), "")))
    except RecursionError:
        return {}
    types = _Types(words, groups, columns)
    found: dict[int, dict[int, bool]] = {}
    for one, other, sign in (each for items in groups for each in _comparisons(items)):
        for side, opposite in ((one, other), (other, one)):
            if (number := _parameter(side)) and types.is_number(opposite):
                uses = found.setdefault(number, {})
                uses[id(side)] = uses.get(id(side), False) or sign in _ORDERINGS
    counts = Counter(words)
    return {
        number: (any(uses.values()), counts[f"?{number}"] > len(uses))
        for number, uses in found.items()
    }


def _numbered(sql: str) -> Iterator[str]:
    """Yield the tokens of `sql` in lower case, with each placeholder as `?N`."""
    count, names = 0, dict[str, int]()
    for word in (each["token"] for each in _TOKEN.finditer(sql) if each["token"]):
        if word[0] not in "?:@$":
            yield folded(word)
            continue
        if word[0] == "?":
            number = int(word[1:] or count + 1)
        else:
            number = names.setdefault(word, count + 1)
        count = max(count, number)
        yield f"?{number}"


def _parse(words: Iterator[str], closer: str) -> list[_Item]:
    """Read operands and the words between them, up to `closer`."""
    items: list[_Item] = []
    for word in words:
        if word == closer:
            break
        last = items[-1] if items else ""
        if word in _SEPARATORS:
            # IS NOT DISTINCT FROM and NOT IN compare as IS and IN do.
            if word != "not" and not (last == "is" and word in ("distinct", "from")):
                items.append(word)
            continue
        if isinstance(last, str):
            items.append(last := _Operand())
        if word == "case":
            last.parts += [word, _parse(words, "end")]
        else:
            last.parts.append(_parse(words, ")") if word == "(" else word)
    return items


def _groups(items: list[_Item]) -> Iterator[list[_Item]]:
    """Yield `items`, and each list within it."""
    yield items
    for part in (part for each in _operands(items) for part in each.parts):
        if isinstance(part, list):
            yield from _groups(part)


def _operands(items: list[_Item]) -> list[_Operand]:
    return [each for each in items if isinstance(each, _Operand)]


def _comparisons(items: list[_Item]) -> Iterator[tuple[_Operand, _Operand, str]]:
    """Yield the two sides and the sign of each comparison in `items`."""
    for at in range(len(items)):
        match items[at : at + 5]:
            case [_Operand() as left, "between", _Operand() as low, "and", _Operand() as high]:
                yield from ((left, each, "between") for each in (low, high))
            case [_Operand() as left, "in", _Operand([list(listed)]), *_]:
                # A parameter on the left may be meant for the texts in the list.
                if not _parameter(left) and "select" not in listed:
                    yield from ((left, each, "in") for each in _operands(listed))
            case [_Operand() as left, str(sign), _Operand() as right, *_] if sign in _COMPARISONS:
                yield left, right, sign


def _aliases(items: list[_Item]) -> Iterator[tuple[str, _Operand]]:
    """Yield each name that `items` may define, with its expression, which is empty if unknown."""
    for at in range(len(items)):
        match items[at : at + 3]:
            case [_Operand() as meaning, "as", _Operand([str(name)])]:
                yield name, meaning
            case [_Operand([*_, list(columns)]), "as", _]:
                # A common table expression names its columns.
                yield from ((str(each.parts[0]), _Operand()) for each in _operands(columns))
            case [_Operand([*terms, last, str(name)]), *_] if not _is_among(last, _OPERATORS):
                yield name, _Operand([*terms, last])


def _parameter(operand: _Operand) -> int:
    """Return the number of the parameter that is the whole of `operand`, or 0."""
    match operand.parts:
        case [str(word)] if word[0] == "?":
            return int(word[1:])
        case [[_Operand() as inner]]:
            return _parameter(inner)
    return 0


class _Types:
    """Decides whether an operand of one statement is certainly a number or NULL."""

    def __init__(
        self, words: list[str], groups: list[list[_Item]], columns: Callable[[], list[list[str]]]
    ) -> None:
        self._names, self._columns = set(map(unquoted, words)), columns
        # The other parts of a compound SELECT may give a column another type.
        self._is_compound = "union" in words
        self._resolving: set[str] = set()
        self._aliases: dict[str, list[_Operand]] = {}
        for name, meaning in (each for items in groups for each in _aliases(items)):
            self._aliases.setdefault(unquoted(name), []).append(meaning)

    def is_number(self, operand: _Operand, is_nested: bool = False) -> bool:
        """Judge `operand`. A column or CAST converts text itself, unless `is_nested` in a call."""
        parts = operand.parts
        # Arithmetic binds less tightly than all other operators of an operand.
        for before, part in pairwise(parts):
            if _is_among(part, _ARITHMETIC) and not _is_among(before, _OPERATORS):
                return True
        if any(_is_among(part, _OPERATORS - _ARITHMETIC - {"."}) for part in parts):
            return False
        match parts:
            case ["-" | "~", _, *_]:
                return True
            case [str(word)] if re.fullmatch(NUMBER, word):
                return True
            case [str(name)] | [_, ".", str(name)] if name[0] not in "?'":
                return self._is_numeric_name(unquoted(name), is_nested)
            case [[_Operand() as inner]]:
                return self.is_number(inner, is_nested)
            case [["select", _Operand() as inner, *_]] | [
                ["select", "distinct", _Operand() as inner, *_]
            ]:
                return not self._is_compound and self.is_number(inner, is_nested)
            case [str(name), list(arguments), *_]:
                return self._is_numeric_call(name, arguments, is_nested)
        return False

    def _is_numeric_call(self, name: str, arguments: list[_Item], is_nested: bool) -> bool:
        match name, arguments:
            case "cast", [*_, "as", _Operand([str(declared), *_])]:
                return is_nested and is_numeric_type(declared)
            case "case", _:
                results = [it for word, it in pairwise(arguments) if word in ("then", "else")]
                # A result that goes on with a comparison is a number too.
                return all(self.is_number(each, True) for each in _operands(results))
            case "iif", _ if arguments.count(",") == 2:
                results = arguments[arguments.index(",") :]
                return all(self.is_number(each, True) for each in _operands(results))
        if name in _CHOOSING:
            return all(self.is_number(each, True) for each in _operands(arguments))
        return name in _NUMERIC

    def _is_numeric_name(self, name: str, is_nested: bool) -> bool:
        """Return whether all aliases and columns that `name` can stand for are numbers."""
        meanings = [] if name in self._resolving else self._aliases.get(name, [])
        if not (meanings or is_nested) or (self._is_compound and meanings):
            return False
        declared = [
            kind
            for table, column, kind in self._columns()
            if folded(column) == name and folded(table) in self._names
        ]
        if not (meanings or declared) or not all(map(is_numeric_type, declared)):
            return False
        # In `max(price) AS price`, the inner name is the column.
        outer, self._resolving = self._resolving, self._resolving | {name}
        is_numeric = all(self.is_number(each, is_nested) for each in meanings)
        self._resolving = outer
        return is_numeric


def _is_among(part: object, words: frozenset[str]) -> bool:
    return isinstance(part, str) and part in words
