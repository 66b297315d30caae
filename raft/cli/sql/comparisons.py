"""Finds what a statement compares each of its placeholders with.

The arguments of `raft sql` are text. A numeric column converts such text, but an expression has no
affinity, and in SQLite every number is less than every text (sqlite.org/datatype3.html). If the
other side is not recognized, its kind is "unknown", which leads to a warning or a refusal.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import combinations, cycle, pairwise
from typing import Final, Literal

from attrs import Factory, define

from raft.machines.sqlite.tokens import COMMENT, LETTER, QUOTED, SPACE, folded, unquoted

NUMBER: Final = r"(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?"

_TOKEN: Final = re.compile(
    rf"{SPACE}|{COMMENT}|(?P<token>[xX]?{QUOTED}|{NUMBER}{LETTER}*+|\?[0-9]{{0,9}}|[:@]?{LETTER}++"
    r"|->>?|\|\||<<|>>|[<>=!]=|<>|.)",
    re.DOTALL,
)
ORDERINGS: Final = frozenset({"<", "<=", ">", ">=", "between", "min", "max"})
_COMPARISONS: Final = frozenset("< <= > >= between = == != <> is in".split())
_ARITHMETIC: Final = tuple("+ - * / % & | << >> ~".split())
_OPERATORS: Final = (*_ARITHMETIC, "||", "->", "->>", ".")
_SEPARATORS: Final = _COMPARISONS | frozenset(
    """, ; all and as by distinct else escape except from glob group having intersect isnull like
    limit match not notnull offset on or order regexp returning select set then union values when
    where window""".split()
)
_INTO_JSON: Final = re.compile(r"jsonb?_(\w*(array|object|insert)|quote|replace|set)")
_NUMERIC: Final = frozenset(
    """abs acos asin atan atan2 avg ceil ceiling changes cos count cume_dist degrees dense_rank exp
    floor instr json_array_length julianday last_insert_rowid length ln log log10 log2 mod ntile
    octet_length percent_rank pi pow power radians raft_random random rank round row_number sign sin
    sqrt sum tan total total_changes trunc unicode unixepoch""".split()
)
_TEXTUAL: Final = frozenset(
    """char concat concat_ws date datetime format group_concat hex json lower ltrim printf quote
    replace rtrim strftime substr substring time trim typeof upper""".split()
)


@define
class _Operand:
    """Adjacent terms and their operators. A list is the content of parentheses, or of a CASE."""

    parts: list[str | list[_Item]] = Factory(list)


_Item = _Operand | str
Kind = Literal["number", "text", "numeric column", "converting column", "untyped column", "unknown"]
"""What an operand holds. A converting column, such as a DATE, may hold numbers or text."""
Use = tuple[str, Kind]
"""A comparison's sign and other side. Any other use takes text, with no sign or with "stored"."""
_DECLARED: Final[dict[str, Kind]] = {
    "int|real|floa|doub|decimal|bool": "numeric column",
    "char|clob|text": "text",
    "blob|^any$": "unknown",
    ".": "converting column",
    "": "untyped column",
}
_PLAIN: Final[dict[Kind, Kind]] = {"number": "number", "numeric column": "number", "text": "text"}


def uses_of(sql: str, columns: Callable[[], list[list[str]]]) -> dict[str, list[Use]]:
    """Return the uses of each parameter `?N`, given the names and types of the tables' columns."""
    words = list(_numbered(sql))
    found = defaultdict[str, list[Use]](list)
    compared, groups = dict[int, str](), list[list[_Item]]()
    with suppress(RecursionError):
        _parse(iter(words), "", groups)
        is_compound = "union" in words
        types = _Types([it for items in groups for it in _aliases(items, is_compound)], columns)
        for one, other, sign in (each for items in groups for each in _comparisons(items)):
            for side, opposite in ((one, other), (other, one)):
                for leaf, _ in _leaves(side):
                    word = leaf.parts[0] if leaf.parts and not _operator(leaf) else ""
                    if isinstance(word, str) and word.startswith("?"):
                        compared[id(leaf)] = word
                        found[word] += [(sign, kind) for kind in types.of(opposite)]
        for column, value in (each for items in groups for each in _stores(items, types)):
            for leaf, _ in _leaves(value):
                is_bare = [it[:1] for it in leaf.parts] == ["?"] and id(leaf) not in compared
                if is_bare and (column is None or "untyped column" in types.of(column)):
                    found[str(leaf.parts[0])].append(("stored", "text"))
                elif is_bare and column is not None and types.of(column) == {"numeric column"}:
                    # SQLite may leave `excluded.column` unconverted.
                    is_upsert = "excluded" in words and "select" not in words
                    compared[id(leaf)] = word = str(leaf.parts[0])
                    found[word].append(("into", "number" if is_upsert else "numeric column"))
    # The name of such a value in a common table expression may be compared with anything.
    for before, word, after in zip(words, words[1:], words[2:], strict=False):
        if word[0] == "?" and words[0] == "with" and (before == "select" or after == "as"):
            found[word] += [("stored", "text")] * (word not in compared.values())
    for word in Counter(it for it in words if it[0] == "?") - Counter(compared.values()):
        found[word].append(("", "text"))
    return found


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


def _parse(words: Iterator[str], closer: str, groups: list[list[_Item]]) -> list[_Item]:
    """Read operands and the words between them, up to `closer`. Add each list to `groups`."""
    groups.append(items := list[_Item]())
    for word in words:
        if word == closer:
            break
        last = items[-1] if items else ""
        if word == "=" and _clause(items) == "set" and items[-2] in ("set", ","):
            items.append("assign")
        elif word in _SEPARATORS:
            # IS NOT DISTINCT FROM and NOT IN compare as IS and IN do.
            if word != "not" and not (last == "is" and word in ("distinct", "from")):
                items.append(word)
        else:
            if isinstance(last, str):
                items.append(last := _Operand())
            last.parts += [] if word == "(" else [word]
            if word in ("(", "case"):
                last.parts.append(_parse(words, ")" if word == "(" else "end", groups))
    return items


def _clause(items: list[_Item]) -> _Item:
    """Return the keyword of the clause in which `items` end."""
    clauses = ("select", "from", "set", "where", "returning")
    return next((each for each in reversed(items) if each in clauses), "")


def _after(items: Sequence[_Item], words: Sequence[str] = ("(", ",")) -> list[_Operand]:
    """Return the expressions that follow `words`. One that is no single operand is empty."""
    return [
        _Operand() if end in (*_COMPARISONS, "and", "or", "like") else each
        for word, each, end in zip(["(", *items], items, [*items[1:], ","], strict=False)
        if word in words and isinstance(each, _Operand)
    ]


def _comparisons(items: list[_Item]) -> Iterator[tuple[_Operand, _Operand, str]]:
    """Yield the two sides and the sign of each comparison in `items`."""
    for at in range(len(items)):
        match items[at : at + 5]:
            case [_Operand() as left, "between", _Operand() as low, "and", _Operand() as high]:
                yield from ((left, each, "between") for each in (low, high))
            case [_Operand() as left, "in", _Operand([[_Operand(), *_] as listed, *_]), *_]:
                # As after a unary plus, the columns in a list have no affinity.
                yield left, _Operand(["+", listed]), "in"
            case [_Operand() as left, str(sign), _Operand() as right, *_] if sign in _COMPARISONS:
                yield left, right, sign
    for call in (pair for it in items if isinstance(it, _Operand) for pair in pairwise(it.parts)):
        match call:
            case ("min" | "max" | "nullif") as name, list(listed):
                plain = [_Operand(["+", [each]]) for each in _after(listed)]
                yield from ((one, other, name) for one, other in combinations(plain, 2))
            case "case", [_Operand() as left, *rest]:
                yield from ((left, each, "when") for each in _after(rest, ["when"]))


def _stores(items: list[_Item], types: _Types) -> Iterator[tuple[_Operand | None, _Operand]]:
    """Yield each value that `items` store, after its column, or after None if it goes into JSON."""
    for at, item in enumerate(items):
        match items[at : at + 3]:
            case [_Operand() as column, "assign", _Operand() as value]:
                yield column, value
            case [_Operand([*head, last]), "values" | "select" as verb, _] if "into" in head:
                into = _after(last) or [_Operand([f"[{folded(it)}]"]) for it, _ in types.columns()]
                rows = (it for it in _after(items[at + 1 :], [verb, ","]) if it.parts)
                values = (it for row in rows for it in _after(row.parts[0]) or [row])
                yield from zip(cycle(into), values)
        for name, listed in pairwise(item.parts if isinstance(item, _Operand) else ()):
            if isinstance(name, str) and _INTO_JSON.fullmatch(name):
                yield from ((None, each) for each in _after(listed))


def _leaves(operand: _Operand, is_plain: bool = False) -> Iterator[tuple[_Operand, bool]]:
    """Yield the operands whose value `operand` may have, and whether they lose their affinity."""
    found = []
    match [] if _operator(operand) else operand.parts:
        case ["+", *rest]:
            found, is_plain = [_Operand(rest)], True
        case ["coalesce" | "ifnull" | "max" | "min" | "nullif", list(items), *_]:
            found, is_plain = _after(items, ["(", ",", "distinct"]), True
        case ["case" | "iif", list(items), *_]:
            found, is_plain = _after(items, ["then", "else", ","]), True
        case [list(items), *_]:
            found = _after(items, ["(", ",", "select", "distinct", "values"])
    if not found:
        yield operand, is_plain
    for each in found:
        yield from _leaves(each, is_plain)


def _operator(operand: _Operand) -> Kind | None:
    """Return the kind of the result of the operator that binds least tightly, if there is one."""
    for before, part in pairwise(operand.parts):
        if part in _ARITHMETIC and before not in _OPERATORS:
            return "number"
    if "->>" in operand.parts:
        return "unknown"
    if "||" in operand.parts or "->" in operand.parts:
        return "text"
    return "number" if operand.parts[:1] in (["-"], ["~"]) else None


def _aliases(items: list[_Item], is_compound: bool) -> Iterator[tuple[str, _Operand]]:
    """Yield each name that `items` may define, with its expression, which is empty if unknown."""
    for at in range(len(items)):
        # The other parts of a compound SELECT may give a column another type.
        is_known = not is_compound and items[at - 1] in ("select", "distinct", ",")
        match items[at : at + 3]:
            case [_Operand([*_, list(names)]), "as", _Operand([list() | "materialized", *_])]:
                # A common table expression names its columns.
                yield from (
                    (str(it.parts[0]), _Operand()) for it in names if not isinstance(it, str)
                )
            case [_Operand(terms), "as", _Operand([str(name)])] if _clause(items[:at]) == "select":
                yield name, _Operand(terms if is_known else [])
            case [_Operand([*terms, last, str(name)]), *_] if _clause(items[:at]) == "select":
                if last not in _OPERATORS:
                    yield name, _Operand([*terms, last] if is_known else [])


@define
class _Types:
    """Finds the kinds of the operands of one statement."""

    aliases: list[tuple[str, _Operand]]
    columns: Callable[[], list[list[str]]]

    def of(self, operand: _Operand, outer: tuple[str, ...] = ()) -> set[Kind]:
        """Return the kinds that `operand` may have, within the definitions of aliases `outer`."""
        return {
            _PLAIN.get(kind, "unknown") if is_plain else kind
            for leaf, is_plain in _leaves(operand)
            for kind in self._of_leaf(leaf, outer)
        }

    def _of_leaf(self, leaf: _Operand, outer: tuple[str, ...]) -> set[Kind]:
        if kind := _operator(leaf):
            return {kind}
        match leaf.parts:
            case ["null", *_]:
                return set()
            case ["cast", [*_, "as", _Operand(declared)], *_]:
                return {_declared_kind(str(declared))}
            case [str(name), list(), *_]:
                return {"number" if name in _NUMERIC else "text" if name in _TEXTUAL else "unknown"}
            case [str(word), *_] if re.fullmatch(f"{NUMBER}|true|false", word):
                return {"number"}
            case [str(word), *_] if re.match("'|current_(date|time|timestamp)$", word):
                return {"text"}
            case [_, ".", _, ".", str(name), *_] | [_, ".", str(name), *_] | [str(name), *_]:
                return self._of_name(unquoted(name), outer)
        return {"unknown"}

    def _of_name(self, name: str, outer: tuple[str, ...]) -> set[Kind]:
        """Return the kinds of all columns and aliases that `name` can stand for."""
        kinds = {_declared_kind(kind) for each, kind in self.columns() if folded(each) == name}
        # In `max(price) AS price`, the inner name is the column.
        for alias, meaning in self.aliases:
            if unquoted(alias) == name and name not in outer:
                kinds |= self.of(meaning, (*outer, name))
        return kinds or {"numeric column" if name in ("rowid", "oid", "_rowid_") else "unknown"}


def _declared_kind(declared: str) -> Kind:
    return next(kind for words, kind in _DECLARED.items() if re.search(words, folded(declared)))
