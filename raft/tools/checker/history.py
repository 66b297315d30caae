"""Recording of client operations and their results, for the linearizability checker.

A `Recorder` records when each operation begins and ends. It keeps the history in memory, and can
also write it to a file with one JSON object per line. `raft.testing.linearizability` then checks
whether a single copy of the state could have given these answers.

Every operation ends in one of three ways, according to what the client knows:

- `returned(output)`: it completed with this result.
- `refused()`: it was definitely not applied, and must never have any visible effect.
- `unknown()`: it may have been applied, or may be applied later. Operations that are still open at
  `close` end this way.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterable, Iterator
from typing import IO, Any

from attrs import define, frozen

from raft.interfaces import Value


@frozen
class Operation:
    """One operation by one client.

    Attributes:
        client: the caller's name. A client has at most one operation open at a time.
        op: "get", "put" (or "set"), "delete", "cas", "append", or another name of the model.
        key: the key that it operates on. Operations on different keys are independent.
        value: the value that is written, or None.
        expected: the value that a cas compares with, or None.
        output: the result, if it returned.
        ok: True if it returned, False if it was definitely not applied, and None if unknown.
        call_ns: when it began, in nanoseconds of one monotonic clock.
        return_ns: when it ended; None when `ok` is None.
    """

    client: str
    op: str
    key: str | int | bytes
    value: Value = None
    expected: Value = None
    output: Value = None
    ok: bool | None = None
    call_ns: int = 0
    return_ns: int | None = None

    def to_json(self) -> str:
        """Return the operation as one line of JSON, as docs/reference/histories.md specifies."""
        line = {
            "client": self.client,
            "op": self.op,
            "key": self.key,
            "value": self.value,
            "expected": self.expected,
            "output": self.output,
            "ok": self.ok,
            "call": self.call_ns,
            "return": self.return_ns,
        }
        return json.dumps(line, default=_bytes_to_json, separators=(",", ":"), allow_nan=False)

    @classmethod
    def from_json(cls, line: str) -> Operation:
        """Parse a line written by `to_json`. Raise `ValueError` if it is not an operation."""
        try:
            fields = json.loads(line, object_hook=_bytes_from_json)
            times = {"call_ns": fields.pop("call"), "return_ns": fields.pop("return")}
            return cls(**fields, **times)
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"not a valid operation: {line.strip()[:200]}") from error

    def __str__(self) -> str:
        end = "?" if self.return_ns is None else f"{self.return_ns}"
        asked = [repr(each) for each in (self.expected, self.value) if each is not None]
        told = {True: f"-> {self.output!r}", False: "-> refused", None: "-> unknown"}[self.ok]
        return (
            f"[{self.call_ns} .. {end}] {self.client}:"
            f" {self.op}({', '.join([str(self.key), *asked])}) {told}"
        )


@define
class Open:
    """An operation in progress. End it by calling exactly one of its three methods."""

    _recorder: Recorder
    _operation: dict[str, Any]

    def returned(self, output: Value = None) -> None:
        """Record that the operation completed with the result `output`."""
        self._recorder.end(self, {**self._operation, "output": output, "ok": True})

    def refused(self) -> None:
        """Record that the operation was definitely not applied."""
        self._recorder.end(self, {**self._operation, "ok": False})

    def unknown(self) -> None:
        """Record that the operation may have been applied, or may still be."""
        self._recorder.end(self, {**self._operation, "ok": None})


class Recorder:
    """Records a history of operations.

    Attributes:
        operations: the operations that have ended, in the order in which they ended.
    """

    def __init__(
        self, file: IO[str] | None = None, clock_ns: Callable[[], int] = time.monotonic_ns
    ) -> None:
        """Record in memory, and also to the text file `file`, which the caller must close."""
        self.operations: list[Operation] = []
        self._file = file
        self._clock_ns = clock_ns
        self._open: dict[int, Open] = {}

    def begin(
        self,
        client: str,
        op: str,
        key: str | int | bytes,
        value: Value = None,
        expected: Value = None,
    ) -> Open:
        """Record the start of an operation, and return the `Open` with which to record its end.

        Call this immediately before sending the operation.
        """
        operation = Open(
            self,
            {
                "client": client,
                "op": op,
                "key": key,
                "value": value,
                "expected": expected,
                "call_ns": self._clock_ns(),
            },
        )
        self._open[id(operation)] = operation
        return operation

    def end(self, operation: Open, facts: dict[str, Any]) -> None:
        """Record the end of an open operation. The methods of `Open` call this."""
        if self._open.pop(id(operation), None) is None:
            raise ValueError(f"{facts['client']}: {facts['op']} {facts['key']} has ended already")
        if facts["ok"] is not None:
            facts["return_ns"] = self._clock_ns()
        done = Operation(**facts)
        self.operations.append(done)
        if self._file is not None:
            self._file.write(done.to_json() + "\n")

    def close(self) -> list[Operation]:
        """End all open operations with an unknown outcome, and return the history."""
        for operation in list(self._open.values()):
            operation.unknown()
        if self._file is not None:
            self._file.flush()
        return self.operations


def read(lines: Iterable[str]) -> Iterator[Operation]:
    """Yield the operations in a recorder's file. Raise `ValueError` at an invalid line."""
    for line in lines:
        if line.strip():
            yield Operation.from_json(line)


def _bytes_to_json(value: object) -> object:
    if isinstance(value, bytes):
        return {"$bytes": value.hex()}
    raise TypeError(
        f"{type(value).__name__} is not a plain value, and cannot be written to a history"
    )


def _bytes_from_json(pairs: dict[str, Any]) -> object:
    return bytes.fromhex(pairs["$bytes"]) if pairs.keys() == {"$bytes"} else pairs
