"""A tokenizer that splits SQL as SQLite does, so that literals and comments yield no keywords."""

from __future__ import annotations

import re
import string
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

SPACE: Final = r"[ \t-\r\ufeff]++"
COMMENT: Final = r"--[^\n]*+|/\*(?>.*?\*/|.*)"
# Python 3.11.2 matches a group with a possessive quantifier wrongly, so these groups are atomic.
QUOTED: Final = r"""(?>(?:'[^']*+')+|(?:"[^"]*+")+|(?:`[^`]*+`)+|\[[^\]]*+\])"""
# It is `[\w$\x80-\U0010ffff]`, but that range takes milliseconds to compile in each pattern.
LETTER: Final = r"[^\x00-#%-/:-@\[-^`{-\x7f]"
BEFORE_VERB: Final = rf"(?>(?:{SPACE}|{COMMENT}|;)*)"

_TOKEN: Final = re.compile(rf"{SPACE}|{COMMENT}|(?P<token>{QUOTED}|{LETTER}++|.)", re.DOTALL)
_VERB: Final = re.compile(rf"{BEFORE_VERB}({LETTER}+)", re.DOTALL)
_ASCII_LOWER: Final = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


def _matches(sql: str) -> Iterator[re.Match[str]]:
    return (each for each in _TOKEN.finditer(sql) if each["token"])


def folded(name: str) -> str:
    """Return `name` with its ASCII letters in lower case, which is how SQLite compares names."""
    return name.lower() if name.isascii() else name.translate(_ASCII_LOWER)


def unquoted(token: str) -> str:
    """Return a token without its SQL quotes and escapes. An unquoted token is returned as it is."""
    if token[0] == "[":
        return token[1:-1]
    return token[1:-1].replace(2 * token[0], token[0]) if token[0] in "'\"`" else token


def verb_of(sql: str) -> str:
    """Return the first word of a statement in lower case, or "" if it begins with none."""
    found = _VERB.match(sql)
    return folded(found[1]) if found else ""


def tokens(sql: str) -> Iterator[str]:
    """Yield the tokens of `sql`, without white space and comments.

    ASCII letters are put in lower case, even inside quotes. A quoted token keeps its quotes.
    """
    return (folded(each[0]) for each in _matches(sql))


def outer_tokens(sql: str) -> Iterator[tuple[str, int, int]]:
    """Yield the tokens that are not within parentheses, each with its start and end in `sql`."""
    depth = 0
    for each in _matches(sql):
        depth -= each[0] == ")"
        if depth <= 0:
            yield folded(each[0]), *each.span()
        depth += each[0] == "("


def deferrals(sql: str) -> list[tuple[int, int]]:
    """Return the `(start, end)` offsets in `sql` of DEFERRED in each INITIALLY DEFERRED."""
    if "initially" not in sql.lower():
        return []
    return [
        second.span()
        for first, second in pairwise(_matches(sql))
        if (first[0].lower(), second[0].lower()) == ("initially", "deferred")
    ]


def called(words: list[str]) -> set[str]:
    """Return the names in `words` that precede a parenthesis, which include all function calls."""
    return {name.strip('"`[]') for name, following in pairwise(words) if following == "("}


def generating(words: list[str]) -> list[str]:
    """Return the tokens of all generated columns' expressions, as one flat list.

    `words` are the tokens of a CREATE TABLE. Each expression includes its outer parentheses.
    """
    found: list[str] = []
    depth = 0
    for before, word in pairwise(words):
        if depth or (before, word) == ("as", "("):
            depth += (word == "(") - (word == ")")
            found.append(word)
    return found
