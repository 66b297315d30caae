"""Warns when a query changes its copy of a row. Only the clusters for tests use this.

A correct query may do that, as to hide a secret, so a node pays nothing for it.
"""

from __future__ import annotations

import warnings
from typing import Any, Final

from raft.objects.durable.rows.fields import Field
from raft.objects.durable.values.converters import report_once
from raft.objects.durable.values.in_place import Images

WATCHED_ROWS: Final = 100
"""So many rows of each field are watched in one query, so that a test of a scan stays quick."""


class CopyWatch:
    """Keeps the rows that the running query has read."""

    def __init__(self) -> None:
        self._rows: dict[Field, list[Images]] = {}

    def watch(self, field: Field, row: Any) -> Any:
        """Remember what a new copy of a row holds, and return it."""
        if field.is_tracked and len(rows := self._rows.setdefault(field, [])) < WATCHED_ROWS:
            rows.append(Images())
            rows[-1].take([row])
        return row

    def end(self, query: str) -> None:
        """Warn of each field in which the query has changed a row."""
        rows, self._rows = self._rows, {}
        for field in (at for at, images in rows.items() if any(it.changed() for it in images)):
            text = (
                f"The query {query}() has changed its copy of {field.place}, which stores nothing; "
                "to keep that change, make it a @command"
            )
            try:
                warnings.warn(text, RuntimeWarning, stacklevel=1)
            except RuntimeWarning:
                # A filter that turns warnings into errors must not fail a correct query.
                report_once(text)
