"""The placeholders of a statement, and parameters that every version of Python binds alike.

Python binds a list to named placeholders by position until 3.13, and refuses it from 3.14 on.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from attrs import frozen

from raft.sqlite.files import KEPT_STATEMENTS, LONG_TEXT
from raft.sqlite.rules import Scalar
from raft.sqlite.tokens import COMMENT, LETTER, QUOTED, SPACE

Parameters = list[Scalar] | dict[str, Scalar]
Statement = tuple[str, Parameters]

_NAMED: Final = rf"(?:[:@$]|#(?![0-9]))(?:::)*{LETTER}(?:{LETTER}|::)*(?:\([^\s)]*\))?"
_PLACEHOLDER: Final = re.compile(
    rf"{SPACE}|{COMMENT}|{QUOTED}|(?P<placeholder>\?[0-9]{{0,20}}|{_NAMED})|{LETTER}++", re.DOTALL
)
_MAY_BE_NAMED: Final = re.compile("[:@$#]")


@frozen
class _Placeholders:
    """The placeholders of a statement, numbered as in sqlite.org/lang_expr.html#varparam.

    Attributes:
        count: the highest number.
        names: the first spelling of each number, except for a bare question mark.
        numbered: the statement with `?N` in the place of each name.
    """

    count: int
    names: dict[int, str]
    numbered: str


def _parse(sql: str) -> _Placeholders:
    count = 0
    names: dict[int, str] = {}
    numbers: dict[str, int] = {}

    def renumber(found: re.Match[str]) -> str:
        nonlocal count
        name = found["placeholder"]
        if name == "?":
            count += 1
        if name in (None, "?"):
            return found[0]
        number = int(name[1:]) if name[0] == "?" else numbers.setdefault(name, count + 1)
        count = max(count, number)
        names.setdefault(number, name)
        return f"?{number}"

    numbered = _PLACEHOLDER.sub(renumber, sql)
    return _Placeholders(count, names, numbered)


_parse_short: Final = lru_cache(4 * KEPT_STATEMENTS)(_parse)


def _placeholders(sql: str) -> _Placeholders:
    return _parse_short(sql) if len(sql) <= LONG_TEXT else _parse(sql)


def placeholders_in(sql: str) -> list[str]:
    """Return the placeholders of `sql` as they are written, in their order."""
    return [name for each in _PLACEHOLDER.finditer(sql) if (name := each["placeholder"])]


def portable(sql: str, parameters: Parameters) -> Statement:
    """Return `sql` and `parameters` in a form that every version of Python binds alike.

    If a list is given for named placeholders, either it becomes a dict or the placeholders are
    numbered.
    """
    if not parameters or isinstance(parameters, dict) or not _MAY_BE_NAMED.search(sql):
        return sql, parameters
    found = _placeholders(sql)
    # A changed text would show in the names of columns, so a dict is better if one can be made.
    if len(parameters) == found.count == len({each[1:] for each in found.names.values()} - {"0"}):
        return sql, {name[1:]: parameters[number - 1] for number, name in found.names.items()}
    return found.numbered, parameters


def mismatches(sql: str, parameters: Parameters) -> Iterator[str]:
    """Yield why `parameters` do not fit the placeholders of `sql`."""
    found = _placeholders(sql)
    if isinstance(parameters, list):
        if len(parameters) != found.count:
            yield f"the number of parameters is {len(parameters)}, and it needs {found.count}"
    elif len(found.names) < found.count:
        yield "a question mark needs a list of parameters, and not a dict"
    else:
        missing = (each for each in found.names.values() if each[1:] not in parameters)
        yield from (f"the parameters have no value for {each}" for each in missing)
