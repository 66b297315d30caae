"""Publish the sales of a replicated database from a node; docs/howto/sqlite.md explains it."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import raft


def publish_sales(node: raft.RaftService, publish: Callable[[str, Any], object]) -> None:
    """Publish all rows of the table `sale`, and then each statement that the database has run."""

    def applied(index: int, command: Any, result: Any) -> None:
        many = command[0] == "many"
        statements, results = (command[1], result) if many else ([command[1:]], [result])
        for statement, each in zip(statements, results, strict=True):
            publish("statement", {"index": index, "sql": statement, "rows": each["rows"]})

    def reset(index: int, query: Callable[[object], Any]) -> None:
        publish("cleared", {"index": index})
        if not query(["query", "PRAGMA table_info(sale)"])["rows"]:
            return
        page, last = "SELECT rowid, * FROM sale WHERE rowid > ? ORDER BY rowid LIMIT 100", -math.inf
        while rows := query(["query", page, [last]])["rows"]:
            publish("rows", rows)
            last = rows[-1][0]

    node.observe_commands(applied, reset)
