"""Text as editors and other programs save it."""

from __future__ import annotations

import codecs


def decode_text(content: bytes) -> str:
    """Return a file's text: UTF-8 with or without a byte order mark, or UTF-16 with one.

    If a carriage return alone ends the lines, they end with a newline in the text.

    Raises:
        UnicodeDecodeError: it is none of these; `start` is the first byte that is wrong.
    """
    is_wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    text = content.decode("utf-16" if is_wide else "utf-8-sig")
    return text if "\n" in text else text.replace("\r", "\n")
