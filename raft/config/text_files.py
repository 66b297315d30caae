"""Decoding of text files in the encodings and line ends that common editors produce."""

from __future__ import annotations

import codecs


def decode_text(content: bytes) -> str:
    """Return a file's text: UTF-8 with or without a byte order mark, or UTF-16 with one.

    If the file's lines end with a bare carriage return, these are converted to newlines.

    Raises:
        UnicodeDecodeError: the file has none of these encodings; `start` is the first invalid byte.
    """
    is_wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = content.decode("utf-16" if is_wide else "utf-8-sig")
    return text if "\n" in text else text.replace("\r", "\n")
