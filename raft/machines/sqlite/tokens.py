"""SQL text as SQLite's tokenizer sees it: what is in a literal or a comment is no keyword."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

SPACE: Final = r"[ \t-\r\ufeff]++"
COMMENT: Final = r"--[^\n]*+|/\*(?>.*?\*/|.*)"
# Python 3.11.2 matches a group with a possessive quantifier wrongly, so these groups are atomic.
QUOTED: Final = r"""(?>(?:'[^']*+')+|(?:"[^"]*+")+|(?:`[^`]*+`)+|\[[^\]]*+\])"""

_TOKEN: Final = re.compile(
    rf"{SPACE}|{COMMENT}|(?P<token>{QUOTED}|[\w$\x80-\U0010ffff]++|.)", re.DOTALL
)
_INITIALLY: Final = re.compile("initially", re.IGNORECASE)


def _matches(sql: str) -> Iterator[re.Match[str]]:
    return (each for each in _TOKEN.finditer(sql) if each["token"])


def tokens(sql: str) -> Iterator[str]:
    """Yield the words, signs and quoted texts of `sql`, in lower case and with their quotes."""
    return (each[0].lower() for each in _matches(sql))


def deferrals(sql: str) -> list[tuple[int, int]]:
    """Return where the keyword DEFERRED stands in each INITIALLY DEFERRED."""
    if not _INITIALLY.search(sql):
        return []
    return [
        second.span()
        for first, second in pairwise(_matches(sql))
        if (first[0].lower(), second[0].lower()) == ("initially", "deferred")
    ]


def called(words: list[str]) -> set[str]:
    """Return the names that stand before a parenthesis in `words`: functions, among others."""
    return {name.strip('"`[]') for name, following in pairwise(words) if following == "("}


def generating(words: list[str]) -> list[str]:
    """Return the expressions of the generated columns in the `words` of a CREATE TABLE."""
    found: list[str] = []
    depth = 0
    for before, word in pairwise(words):
        if depth or (before, word) == ("as", "("):
            depth += (word == "(") - (word == ")")
            found.append(word)
    return found
