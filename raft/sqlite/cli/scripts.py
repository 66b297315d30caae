"""Streaming decoder and statement splitter for SQL scripts, such as the output of `.dump`."""

from __future__ import annotations

import io
import re
import sqlite3
from collections.abc import Iterator
from itertools import islice
from typing import BinaryIO, Final, NamedTuple

from raft.sqlite.tokens import COMMENT, QUOTED, SPACE, tokens
from raft.text_files import stream_codec

CHUNK_CHARACTERS: Final = 1 << 20

_NOTHING: Final = re.compile(rf"(?:{SPACE}|{COMMENT}|;)*", re.DOTALL)
_TO_SEMICOLON: Final = re.compile(
    rf"""(?>(?:[^;'"`\[/-]++|{QUOTED}|{COMMENT}|[/-])*);""", re.DOTALL
)
_LINE_END: Final = re.compile(rf"{QUOTED}|--[^\r\n]*+|/\*.*?\*/|(?P<end>\r\n?|\n)", re.DOTALL)


class ScriptStatement(NamedTuple):
    """A statement without the comments before it, and the line in which it begins."""

    line: int
    sql: str


def line_end_of(text: str) -> str:
    """Return the first line end of a script that is not within a literal.

    If that has a carriage return, the file's line ends are assumed to have been converted, so all
    of them must be converted back, including those in literals.
    """
    return next((each["end"] for each in _LINE_END.finditer(text) if each["end"]), "\n")


def text_chunks(file: BinaryIO) -> Iterator[str]:
    """Yield the text of a seekable file.

    Bytes that are not UTF-8 become surrogates, so that their statement fails. Line ends are
    converted as `line_end_of` says.
    """
    head = file.read(CHUNK_CHARACTERS)
    file.seek(0)
    encoding, errors = stream_codec(head)
    line_end = line_end_of(head.decode(encoding, "replace"))
    with io.TextIOWrapper(file, encoding, errors, newline=line_end) as text:
        while lines := text.readlines(CHUNK_CHARACTERS):
            yield "".join(lines).replace(line_end, "\n")


def statements(chunks: Iterator[str]) -> Iterator[ScriptStatement]:
    """Yield the statements of a text; the last one needs no semicolon."""
    text, line, is_all = "", 1, False
    while not is_all:
        # The unfinished statement is scanned again, so the buffer at least doubles each time. That
        # keeps the time for a long statement linear.
        parts, missing = [text], len(text) + 1
        while missing > 0 and not is_all:
            parts.append(next(chunks, ""))
            missing, is_all = missing - len(parts[-1]), not parts[-1]
        text, done = "".join(parts), 0
        while (start := _skip(text, done)) < len(text):
            end = _end(text, start) or (len(text) if is_all else 0)
            if not end:
                break
            yield ScriptStatement(line + text.count("\n", done, start), text[start:end])
            line, done = line + text.count("\n", done, end), end
        text = text[done:]


def _skip(text: str, at: int) -> int:
    found = _NOTHING.match(text, at)
    return found.end() if found else at


def _end(text: str, start: int) -> int:
    """Return the end of the statement that begins at `start`, or 0 if it is incomplete."""
    at = start
    while found := _TO_SEMICOLON.match(text, at):
        at = found.end()
        # Only CREATE TRIGGER can contain semicolons that do not end it.
        if text[start] not in "cC" or not _is_open_trigger(text[start:at]):
            return at
    return 0


def _is_open_trigger(sql: str) -> bool:
    if "trigger" not in islice(tokens(sql), 3):
        return False
    return not sqlite3.complete_statement(sql.encode(errors="replace").decode().replace("\0", " "))
