"""Recording of a client's key-value operations as a history for `raft check`.

Each line holds one operation, in the format of docs/reference/histories.md. A line is written with
a single call, so a process that dies leaves only complete lines. A command is recorded before it is
sent, with an unknown outcome, and again with the same `id` once it has an outcome. The history
therefore includes the commands that were in flight when the process died.
"""

from __future__ import annotations

import heapq
import json
import math
import os
import time
from collections.abc import Callable
from typing import IO, Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.errors import NotApplied, Refused, Timeout
from raft.interfaces import Indexed

Answer = TypeVar("Answer")

Target = str | os.PathLike[str] | IO[str]
"""A path to append to, or an open text file, which the caller remains responsible for closing."""

CURRENT = frozenset({"", "linearizable", "lease"})
"""The consistency levels that `raft check` can verify. Other reads are not recorded."""


class HistoryWriter:
    """Writes the history of one client.

    Commands and queries that are not for the key-value store are left out. Clients on one host may
    share a file, each with its own `HistoryWriter`. Clients on different hosts may not, because
    their clocks cannot be compared.
    """

    log = Logger()

    def __init__(
        self,
        target: Target,
        name: str = "",
        clock_ns: Callable[[], int] = time.monotonic_ns,
    ) -> None:
        """Open the file.

        Args:
            target: the path or open file to write to.
            name: the client's name in the history. The default is a random name.
            clock_ns: returns the time in nanoseconds. All clients of a history must use the same
                clock.

        Raises:
            OSError: the file cannot be opened.
        """
        self._name = name or os.urandom(4).hex()
        self._clock_ns = clock_ns
        self._is_own = isinstance(target, str | os.PathLike)
        self._file: IO[str] | None = (
            # Line buffering writes each line in one call, and "a" lets processes share the file.
            open(target, "a", encoding="utf-8", buffering=1)  # noqa: SIM115
            if isinstance(target, str | os.PathLike)
            else target
        )
        self._count = 0
        # In a history, each client does one operation at a time, so concurrent requests are
        # recorded under different client names.
        self._free: list[int] = []
        self._queues = 0

    def command(self, command: object, answer: Deferred[Answer]) -> Deferred[Answer]:
        """Record a command that is about to be sent, and its outcome; return `answer`.

        Only `set`, `append`, `cas` and `delete` with a string or bytes key are recorded.
        """
        match command:
            case ["set", key, value]:
                return self._begin("put", key, answer, value=value)
            case ["append", key, value]:
                return self._begin("append", key, answer, value=value)
            case ["cas", key, expected, value]:
                return self._begin("cas", key, answer, expected=expected, value=value)
            case ["delete", key]:
                return self._begin("delete", key, answer)
        return answer

    def query(
        self, query: object, answer: Deferred[Answer], consistency: str = ""
    ) -> Deferred[Answer]:
        """Arrange to record a query once it has ended; return `answer`.

        Only a `get` with the default, `linearizable` or `lease` consistency is recorded.
        """
        match query:
            case ["get", key] if consistency in CURRENT:
                return self._begin("get", key, answer)
        return answer

    def close(self) -> None:
        """Close the file, if it was opened here; later outcomes are not recorded."""
        file, self._file = self._file, None
        if file is not None and self._is_own:
            file.close()

    def _begin(
        self, op: str, key: object, answer: Deferred[Answer], **values: object
    ) -> Deferred[Answer]:
        if not isinstance(key, str | bytes) or self._file is None:
            return answer
        queue = heapq.heappop(self._free) if self._free else self._queues
        self._queues = max(self._queues, queue + 1)
        self._count += 1
        line = {
            "client": f"{self._name}/{queue}",
            "op": op,
            "key": key,
            **values,
            "call": self._clock_ns(),
            "return": None,
        }
        if op != "get":
            line["id"] = self._count
            self._write(line)

        def ended(result: Any) -> Any:
            heapq.heappush(self._free, queue)
            ok, output = _outcome(result)
            if ok is not None:
                line["return"] = self._clock_ns()
            if ok is not None or op == "get":
                self._write({**line, "ok": ok, "output": output})
            return result

        return answer.addBoth(ended)

    def _write(self, line: dict[str, object]) -> None:
        if self._file is None:
            return
        try:
            text = json.dumps({name: _json(each) for name, each in line.items()})
            self._file.write(text + "\n")
            self._file.flush()
        except (OSError, ValueError):
            self.log.failure(
                "Cannot write the history of client {client}. Its later operations are not "
                "recorded, so do not check this history",
                client=self._name,
            )
            self._file = None


def _outcome(result: object) -> tuple[bool | None, object]:
    """Return (ok, output), where ok is None if the outcome is unknown; see `raft.errors`."""
    if isinstance(result, Failure):
        error = result.value
        definite = isinstance(error, NotApplied | Refused) or (
            isinstance(error, Timeout) and not error.appended
        )
        return (False if definite else None), None
    return True, result.value if isinstance(result, Indexed) else result


def _json(value: object) -> object:
    """Convert a plain value to JSON types, such that equal values stay equal."""
    if isinstance(value, bytes | bytearray | memoryview):
        return {"$bytes": bytes(value).hex()}
    if isinstance(value, list | tuple):
        return [_json(each) for each in value]
    if isinstance(value, dict):
        if all(isinstance(key, str) for key in value) and value.keys() != {"$bytes"}:
            return {key: _json(each) for key, each in value.items()}
        return {"$map": sorted(([_json(k), _json(v)] for k, v in value.items()), key=repr)}
    if isinstance(value, float) and not math.isfinite(value):
        return {"$float": repr(value)}
    return value
