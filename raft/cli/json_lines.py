"""Files with one `{"key": KEY, "value": VALUE}` on each line, for exports and imports."""

from __future__ import annotations

import io
import json
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, Final

import click

from raft.formats.partial_files import open_partial, publish
from raft.text_files import stream_codec

FORM: Final = 'write {"key": KEY, "value": VALUE}'

_UNSAFE: Final = re.compile("[\x7f-\x9f\u2028\u2029]")
"""Characters that JSON allows, but that control a terminal or may be read as line ends."""

_NOT_TEXT: Final = re.compile("[\ud800-\udfff]")


def escaped(text: str) -> str:
    """Return JSON in which the characters that are unsafe to print are escaped."""
    return _UNSAFE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def numbered_lines(file: io.BufferedReader) -> Iterator[tuple[int, str]]:
    """Yield the number and text of each non-blank line."""
    text = io.TextIOWrapper(file, *stream_codec(file.peek(4)))
    try:
        for number, line in enumerate(text, 1):
            # In concatenated files, each part may start with a byte order mark.
            if stripped := line.lstrip("\ufeff").strip():
                yield number, stripped
    finally:
        if not file.closed:
            text.detach()


def object_of(line: str, decode: Callable[[str], Any], form: str) -> dict[str, Any]:
    """Decode a line; unless it is an object, raise ValueError with the reason and `form`."""
    if not line.isascii() and _NOT_TEXT.search(line):
        raise ValueError("the line is not UTF-8; convert the file")
    try:
        found = decode(line)
    except json.JSONDecodeError as error:
        what = error.msg.removesuffix(" at")
        raise ValueError(
            f"invalid JSON: {what} at column {error.colno}; {form} on one line"
        ) from None
    except RecursionError:
        raise ValueError("the value is nested too deeply") from None
    if type(found) is not dict:
        raise ValueError(f"the line is not a JSON object; {form}")
    return found


def row_of(
    line: str, decode: Callable[[str], Any], advice: str = "", optional: tuple[str, ...] = ()
) -> dict[str, Any]:
    """Decode a line; raise ValueError, which says why, unless it has a key and a value."""
    if (found := object_of(line, decode, FORM)).keys() - optional != {"key", "value"}:
        names = ", ".join(repr(name)[:40] for name in list(found)[:5]) or "nothing"
        raise ValueError(f"the object has {names}; {FORM}{advice}")
    return found


@contextmanager
def output_file(file: str) -> Iterator[IO[bytes]]:
    """Yield the output stream. A file gets its final name only once it is complete and synced."""
    if file == "-":
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    if file.endswith("/"):
        raise click.UsageError(f"{file} is not a file name; to select keys, use --prefix")
    path = os.path.abspath(file)
    try:
        temporary, descriptor = open_partial(path)
    except OSError as error:
        raise click.ClickException(f"{file} cannot be written: {error.strerror}") from error
    try:
        with open(descriptor, "wb") as output:
            yield output
            publish(output, temporary, path)
    finally:
        Path(temporary).unlink(missing_ok=True)
