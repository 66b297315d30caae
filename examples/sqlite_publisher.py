"""Publish the sales of a replicated database from a node; docs/howto/sqlite.md explains it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import raft


def publish_sales(node: raft.RaftService, publish: Callable[[str, Any], object]) -> None:
    """Publish each statement that has changed rows, and all rows where that is impossible."""

    def applied(index: int, command: Any, result: Any) -> None:
        many = command[0] == "many"
        statements, results = (command[1], result) if many else ([command[1:]], [result])
        for statement, each in zip(statements, results, strict=True):
            if each["changes"]:
                publish("changed", {"index": index, "sql": statement, "rows": each["rows"]})

    def reset(index: int, query: Callable[[object], Any]) -> None:
        publish("cleared", {"index": index})
        page, last = "SELECT rowid, * FROM sale WHERE rowid > ? ORDER BY rowid LIMIT 1000", 0
        while rows := query(["query", page, [last]])["rows"]:
            publish("rows", rows)
            last = rows[-1][0]

    node.observe_commands(applied, reset)
