"""Shows some of the rows that a migration changes or removes, so that its author can check them."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, Final

from raft.objects.interfaces import RowSample
from raft.objects.table import MISSING

MOST_CHARACTERS: Final = 200


def describe_samples(samples: Iterable[RowSample]) -> Iterator[str]:
    """Yield a paragraph for each heading."""
    for heading, rows in groupby(samples, lambda each: each.heading):
        yield "\n  ".join([f"{heading}, for example:", *map(_line, rows)])


def _line(sample: RowSample) -> str:
    before, after = sample.before, sample.after
    if type(before) is type(after) is dict:
        # A long row would be cut off before its changes.
        before, after = _differing(before, after), _differing(after, before)
    texts = (_text(each) for each in (before, after) if each is not MISSING)
    return f"{sample.row}: {' -> '.join(texts)}"


def _differing(row: dict[str, Any], other: dict[str, Any]) -> dict[str, Any]:
    return {at: it for at, it in row.items() if at not in other or repr(it) != repr(other[at])}


def _text(value: object) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= MOST_CHARACTERS else f"{text[:MOST_CHARACTERS]}..."
