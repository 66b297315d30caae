"""Wraps the paragraphs of a Markdown page. `python tests/docs/manual.py` does that for each."""

import re

WIDTH = 120

FENCED = re.compile(r"(?ms)(^ *```.*?^ *```$|^<!--.*?-->$)")
# A line that is no heading, table row, HTML or indented code, and the lines that continue it.
PARAGRAPH = re.compile(
    r"(?m)^(?P<start> *(?:[-*]|\d+\.) +| *> | {0,3}(?=[^\s#|<]|<a ))"
    r"(?P<text>.+(?:\n *(?![-*] |\d+\. )[^\s#|<].*)*)"
)
# Code and links stay on one line, so that a search finds them.
WORD = re.compile(r"(?:<a .*?>|``.+?``|`[^`]+`|\[[^\]]*\]\([^)]*\)|\S)+")
# At the start of a line, these words would begin a list, a heading or another block.
BLOCK = re.compile(r"[-*+=]+$|\d+[.)]$|[#|<>]")


def wrapped(page: str) -> str:
    """Return `page` with each paragraph refilled to WIDTH columns."""
    parts = FENCED.split(page)
    parts[::2] = [PARAGRAPH.sub(_refilled, part) for part in parts[::2]]
    return "".join(parts)


def _refilled(paragraph: re.Match[str]) -> str:
    words: list[str] = []
    for word in WORD.findall(re.sub(r" *\n *(> )?", " ", paragraph["text"])):
        if words and BLOCK.match(word):
            words[-1] += f" {word}"
        else:
            words.append(word)
    lines = [paragraph["start"] + words[0]]
    for word in words[1:]:
        if len(lines[-1]) + 1 + len(word) <= WIDTH:
            lines[-1] += f" {word}"
        else:
            lines.append(re.sub("[^>]", " ", paragraph["start"]) + word)
    return "\n".join(lines)
