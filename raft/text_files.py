"""Decoding of text in the encodings that editors and shells produce.

`json.detect_encoding` tells UTF-8, UTF-16 and UTF-32 apart, by a byte order mark or by the zeros in
a first character that is ASCII. That holds for TOML, SQL and tokens as it does for JSON.
"""

from __future__ import annotations

import io
import json


def decode_text(content: bytes, errors: str = "strict", newline: str | None = None) -> str:
    """Return a file's text. `errors` and `newline` are those of `open`.

    Raises:
        UnicodeDecodeError: the file has another encoding; `start` is the first invalid byte.
    """
    with io.TextIOWrapper(
        io.BytesIO(content), json.detect_encoding(content), errors, newline
    ) as text:
        return text.read()


def stream_codec(head: bytes) -> tuple[str, str]:
    """Return `encoding` and `errors` for a file that begins with `head`.

    Invalid characters become surrogates, so that the reader can name their line.
    """
    encoding = json.detect_encoding(head)
    return encoding, "surrogateescape" if encoding.startswith("utf-8") else "surrogatepass"
