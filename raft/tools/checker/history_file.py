"""The reader of history files, in the JSON Lines format of docs/reference/histories.md.

An error names the file, line and field, and says what is expected. Lines are read in chunks by a
fast typed decoder. Only a chunk that this decoder rejects, or may have misread, is parsed again
line by line to produce a precise error.
"""

from __future__ import annotations

import codecs
import json
from array import array
from collections.abc import Collection, Mapping, Sequence
from itertools import islice
from typing import IO, Any, Final

import msgspec
from attrs import frozen

from raft.tools.checker.history import Operation

DEPTH: Final = 100
"""The maximum nesting depth of lists and mappings."""

_CHUNK_BYTES = 1 << 20
_SHOWN = 60
_TAKEN = ("client", "op", "key", "call", "return")
_OPTIONAL = ("value", "expected", "output", "ok", "id")


class BadHistory(ValueError):
    """A file is not a valid history. The message names the file, line, field and remedy."""


@frozen
class Needs:
    """The fields that a line must have for one kind of operation.

    Attributes:
        fields: the required fields, in addition to those that every operation has.
        returned: the fields that are required if the operation returned.
        output: the type of the output: "any", "bool" or "length". Null is always allowed.
    """

    fields: tuple[str, ...] = ()
    returned: tuple[str, ...] = ()
    output: str = "any"


_READ = Needs(returned=("output",))
_WRITE = Needs(fields=("value",))
_BOOLEAN = Needs(output="bool")

NEEDS: Final[Mapping[str, Needs]] = {
    "get": _READ,
    "read": _READ,
    "put": _WRITE,
    "set": _WRITE,
    "write": _WRITE,
    "delete": _BOOLEAN,
    "cas": Needs(fields=("expected", "value"), output="bool"),
    "append": Needs(fields=("value",), output="length"),
    "acquire": _BOOLEAN,
    "release": _BOOLEAN,
    "enqueue": _WRITE,
    "dequeue": _READ,
}
"""The required fields, by operation name."""


class _Line(msgspec.Struct, rename={"call_ns": "call", "return_ns": "return"}, gc=False):
    client: str | int
    op: str
    key: str
    call_ns: int
    return_ns: int | None
    value: Any = msgspec.UNSET
    expected: Any = msgspec.UNSET
    output: Any = msgspec.UNSET
    ok: bool | msgspec.UnsetType | None = msgspec.UNSET
    id: int | msgspec.UnsetType = msgspec.UNSET


_DECODER = msgspec.json.Decoder(_Line)


def read_history(file: IO[bytes], name: str, ops: Collection[str]) -> list[Operation]:
    """Return the operations in a file.

    Args:
        file: a file opened for reading bytes.
        name: the file's name in error messages.
        ops: the operations that the model knows. Lines need a key only if these include "put" and
            not "read".

    Raises:
        BadHistory: the file is not a valid history.
        OSError: the file cannot be read.
    """
    reader = _Reader(name, ops)
    mark = codecs.BOM_UTF8
    while lines := file.readlines(_CHUNK_BYTES):
        # Windows puts a byte order mark before the first line.
        lines[0], mark = lines[0].removeprefix(mark), b""
        reader.add(lines)
    if not reader.operations:
        raise BadHistory(f"{name} holds no operation: write one JSON object per line")
    reader.keep_last()
    reader.check_clients()
    return reader.operations


class _Reader:
    """Parses a history file chunk by chunk, and collects its operations."""

    def __init__(self, name: str, ops: Collection[str]) -> None:
        self.operations: list[Operation] = []
        self._name = name
        self._ops = frozenset(ops)
        self._needs_key = "put" in ops and "read" not in ops
        self._line = 0
        # The line number of each operation, for which `Operation` has no field.
        self._lines = array("Q")
        # (position, client, id) of each operation with an id. Such an operation may be listed
        # twice, once when it begins and once when it ends.
        self._named: list[tuple[int, str, int]] = []

    def add(self, lines: Sequence[bytes]) -> None:
        """Parse whole lines and collect their operations; raise `BadHistory` for a bad line."""
        found = self._fast(lines)
        if found is None:
            for line in lines:
                self._line += 1
                if line.strip():
                    self.operations.append(self._slow(line))
                    self._lines.append(self._line)
        else:
            self.operations += found
            self._lines.extend(range(self._line + 1, self._line + len(lines) + 1))
            self._line += len(lines)

    def _fast(self, lines: Sequence[bytes]) -> list[Operation] | None:
        """Return the operations of a chunk that is certainly valid, or None otherwise."""
        chunk = b"".join(lines)
        try:
            read = _DECODER.decode_lines(chunk)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return None
        if len(read) != len(lines) or b"\\u00" in chunk or _may_repeat(chunk, read):
            return None
        found, named = list[Operation](), list[tuple[int, str, int]]()
        for line in read:
            operation = self._understood(line)
            if operation is None:
                return None
            if line.id is not msgspec.UNSET:
                named.append((len(self.operations) + len(found), operation.client, line.id))
            found.append(operation)
        self._named += named
        return found

    def _understood(self, line: _Line) -> Operation | None:
        """Return the operation of a line that is certainly valid, or None otherwise."""
        ok, end, unset = line.ok, line.return_ns, msgspec.UNSET
        if end is None:
            ok = None
        elif ok is unset:
            ok = True
        needs = NEEDS.get(line.op) if line.op in self._ops else None
        if (
            needs is None
            or (line.value is unset and "value" in needs.fields)
            or (line.expected is unset and "expected" in needs.fields)
            or (ok and end is not None and line.call_ns > end)
            or (ok and not _is_output(line.output, needs))
        ):
            return None
        value = None if line.value is unset else line.value
        expected = None if line.expected is unset else line.expected
        output = None if line.output is unset or not ok else line.output
        if _is_nested(value) or _is_nested(expected) or _is_nested(output):
            try:
                value, expected, output = _plain(value), _plain(expected), _plain(output)
            except ValueError:
                return None
        client = line.client if type(line.client) is str else str(line.client)
        return Operation(
            client,
            line.op,
            line.key,
            value,
            expected,
            output,
            None if ok is None else bool(ok),
            line.call_ns,
            None if ok is None else end,
        )

    # -- Line by line ----------------------------------------------------------------------

    def _slow(self, line: bytes) -> Operation:
        """Return the operation of a line, or raise `BadHistory` to say what is wrong with it."""
        fields = self._object(line)
        for field in ("client", "op", "call", "return", *(["key"] if self._needs_key else [])):
            if field not in fields:
                raise self._bad(f"there is no {field!r}: {_RIGHT[field]}")
        client, op, key = fields["client"], fields["op"], fields.get("key", "")
        if type(client) is not str and type(client) is not int:
            raise self._wrong("client", client)
        if not isinstance(op, str) or op not in self._ops or op not in NEEDS:
            known = ", ".join(sorted(self._ops & NEEDS.keys()))
            raise self._bad(f"'op' is {_shown(op)}: this model knows {known}")
        key = self._value("key", key)
        if type(key) not in (str, int, bytes):
            raise self._wrong("key", key)
        call, end, ok = self._times(fields)
        self._check_fields(op, fields, ok)
        if "id" in fields:
            if type(fields["id"]) is not int:
                raise self._wrong("id", fields["id"])
            self._named.append((len(self.operations), str(client), fields["id"]))
        return Operation(
            str(client),
            op,
            key,
            self._value("value", fields.get("value")),
            self._value("expected", fields.get("expected")),
            self._value("output", fields.get("output")) if ok else None,
            ok,
            call,
            end,
        )

    def _object(self, line: bytes) -> dict[str, Any]:
        try:
            text = line.decode().rstrip()
        except UnicodeDecodeError as error:
            raise self._bad(
                f"byte {error.start + 1} is not valid UTF-8 ({error.reason}): write the file "
                "as UTF-8"
            ) from None
        if text.startswith("\ufeff"):
            raise self._bad("it begins with a byte order mark: write the file without one")
        try:
            fields = json.loads(
                text, object_pairs_hook=_Fields, parse_constant=_no_constant, parse_int=_whole
            )
        except RecursionError:
            raise self._bad(f"it is nested too deep: at most {DEPTH} levels are read") from None
        except json.JSONDecodeError as error:
            raise self._bad(
                f"invalid JSON at column {error.colno} ({error.msg}): write one complete "
                "object per line"
            ) from None
        except ValueError as error:
            raise self._bad(f"{error}") from None
        if not isinstance(fields, _Fields):
            raise self._bad(f"it is {_shown(fields)}: write one JSON object per line")
        if fields.twice is not None:
            raise self._bad(f"{fields.twice!r} appears twice: keep one of them")
        return fields

    def _times(self, fields: Mapping[str, Any]) -> tuple[int, int | None, bool | None]:
        call, end, ok = fields["call"], fields["return"], fields.get("ok", True)
        if type(call) is not int:
            raise self._wrong("call", call)
        if end is not None and type(end) is not int:
            raise self._wrong("return", end)
        if ok is not None and type(ok) is not bool:
            raise self._wrong("ok", ok)
        if end is None:
            return call, None, None
        if ok and end < call:
            raise self._bad(
                f"'return' is {end}, before 'call', which is {call}: "
                "both are nanoseconds of one clock, and nothing returns before it is called"
            )
        return call, end if ok is not None else None, ok

    def _check_fields(self, op: str, fields: Mapping[str, Any], ok: bool | None) -> None:
        needs = NEEDS[op]
        for field in needs.fields:
            if field not in fields:
                raise self._bad(f"there is no {field!r}: a {op} needs one, which may be null")
        if not ok:
            return
        for field in needs.returned:
            if field not in fields:
                raise self._bad(
                    f"there is no {field!r}: a {op} that returned needs this field, which may be "
                    "null"
                )
        output = fields.get("output")
        if not _is_output(output, needs):
            raise self._bad(
                f"'output' is {_shown(output)}: the output of {op} must be "
                + ("true, false or null" if needs.output == "bool" else "a length from 1, or null")
            )

    def _value(self, field: str, value: object) -> Any:
        try:
            return _plain(value)
        except ValueError as error:
            raise self._bad(f"{field!r}: {error}") from None

    def _wrong(self, field: str, value: object) -> BadHistory:
        return self._bad(f"{field!r} is {_shown(value)}: {_RIGHT[field]}")

    def _bad(self, text: str, line: int | None = None) -> BadHistory:
        return BadHistory(f"{self._name}, line {line or self._line}: {text}")

    # -- The history as a whole ------------------------------------------------------------

    def keep_last(self) -> None:
        """Keep only the last of the operations that have the same client and id."""
        if not self._named:
            return
        last = {(client, id): position for position, client, id in self._named}
        dropped = {position for position, client, id in self._named if last[client, id] != position}
        kept = [each for each in range(len(self.operations)) if each not in dropped]
        self.operations = [self.operations[each] for each in kept]
        self._lines = array("Q", [self._lines[each] for each in kept])

    def check_clients(self) -> None:
        """Raise `BadHistory` if a client has two operations open at once.

        Operations with an unknown outcome are exempt, because a client may continue after one.
        """
        ends: dict[str, int] = {}
        for each in self.operations:
            if each.return_ns is not None:
                if each.call_ns < ends.get(each.client, each.call_ns):
                    self._find_overlap()
                    return
                ends[each.client] = each.return_ns

    def _find_overlap(self) -> None:
        operations = self.operations
        order = sorted(
            (each.client, each.call_ns, each.return_ns, number)
            for number, each in enumerate(operations)
            if each.return_ns is not None
        )
        for before, after in zip(order, islice(order, 1, None), strict=False):
            if before[0] == after[0] and after[1] < before[2]:
                first, second = sorted((before, after), key=lambda each: each[3])
                raise self._bad(
                    f"'client' {second[0]!r} has two operations open at once, this one from "
                    f"{second[1]} to {second[2]} and that of line {self._lines[first[3]]} from "
                    f"{first[1]} to {first[2]}: give each concurrent caller a name of its own",
                    self._lines[second[3]],
                )


_RIGHT: Final = {
    "client": "write a string or an integer, a different one for each concurrent caller",
    "op": "write the operation, such as put",
    "key": "write a string or an integer",
    "call": "write when it began, in whole nanoseconds",
    "return": "write when it ended, in whole nanoseconds, or null where the outcome is unknown",
    "id": "write an integer",
    "ok": "write true (it returned), false (definitely not done) or null (unknown)",
}


class _Fields(dict[str, Any]):
    """A JSON object. `twice` is the first name that appears in it more than once, or None."""

    def __init__(self, pairs: list[tuple[str, Any]]) -> None:
        super().__init__(pairs)
        names = [name for name, _ in pairs]
        self.twice = (
            next(name for name in names if names.count(name) > 1)
            if len(self) < len(names)
            else None
        )


def _no_constant(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON: write a number, or null")


def _whole(digits: str) -> int:
    try:
        return int(digits)
    except ValueError:
        raise ValueError(
            f"a number has {len(digits)} digits, which is too many: write it as a string"
        ) from None


def _may_repeat(chunk: bytes, read: Sequence[_Line]) -> bool:
    """Return whether an object may have a duplicate name, which the fast decoder would accept."""
    if any(chunk.count(b'"%s"' % name.encode()) != len(read) for name in _TAKEN):
        return True
    unset = msgspec.UNSET
    return any(
        chunk.count(b'"%s"' % name.encode())
        != len(read) - sum(getattr(each, name) is unset for each in read)
        for name in _OPTIONAL
    )


def _is_output(output: object, needs: Needs) -> bool:
    if output is msgspec.UNSET:
        return not needs.returned
    if output is None or needs.output == "any":
        return True
    if needs.output == "bool":
        return type(output) is bool
    return type(output) is int and output >= 1


def _is_nested(value: object) -> bool:
    return type(value) is dict or type(value) is list


def _plain(value: object, depth: int = 0) -> Any:
    """Validate a parsed value and decode its `$bytes` objects. Raise `ValueError` if invalid."""
    if isinstance(value, dict):
        _check_depth(depth)
        if value.keys() == {"$bytes"}:
            return _bytes(value["$bytes"])
        return {_text(name): _plain(each, depth + 1) for name, each in value.items()}
    if isinstance(value, list):
        _check_depth(depth)
        return [_plain(each, depth + 1) for each in value]
    if isinstance(value, float) and value in (float("inf"), float("-inf")):
        raise ValueError("a number is too large: write it as a string")
    return _text(value) if isinstance(value, str) else value


def _check_depth(depth: int) -> None:
    if depth >= DEPTH:
        raise ValueError(f"it is nested too deep: at most {DEPTH} levels are read")


def _bytes(digits: object) -> bytes:
    if isinstance(digits, str):
        try:
            return bytes.fromhex(digits)
        except ValueError:
            pass
    raise ValueError(f"$bytes is {_shown(digits)}: write hexadecimal digits, two for each byte")


def _text(value: str) -> str:
    try:
        value.encode()
    except UnicodeEncodeError:
        raise ValueError("a string contains half of a surrogate pair: write both halves") from None
    return value


def _shown(value: object) -> str:
    """Return a value as JSON, truncated if it is long."""
    if isinstance(value, bytes):
        value = {"$bytes": value[:_SHOWN].hex()}
    try:
        text = json.dumps(value)
    except (ValueError, RecursionError):
        text = f"a {type(value).__name__}"
    return text if len(text) <= _SHOWN else f"{text[:_SHOWN]}..."
