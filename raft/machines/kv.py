"""The built-in key-value store: plain values under keys that are str or bytes.

None stands for "absent", as an argument and as an answer. You can store None: only `scan`, `count`
and `delete` show that the key is there.

Commands, and their results:

- `["set", key, value]` stores a value: None.
- `["delete", key]` removes a key: True if it was there, else False.
- `["cas", key, expected, value]` stores `value` if the key's value equals `expected` (None: if the
  key is absent): True if so, else False. Values compare as in Python: `1`, `1.0` and `True` are
  equal, and not-a-number equals nothing.
- `["append", key, value]` appends `value` to the list under the key, or starts a list: its new
  length. A list can grow to 16 MiB, encoded, in this way.

Queries, and their answers:

- `["get", key]`: the key's value, or None.
- `["scan", prefix, limit]`: the first `limit` pairs `[key, value]` whose key begins with `prefix`,
  in order. A str finds str keys, by code point; bytes find bytes keys. `limit` is from 1 to 10,000.
- `["scan", prefix, limit, after]`: the same, after the key `after`. An answer ends early after 1
  MiB of values, so continue from its last key until an answer is empty.
- `["count"]`: the number of keys.

A refused command changes nothing. The `reason` of its `CommandError` is:

- `bad-command`: an unknown word, or a wrong number of arguments.
- `bad-key`: a key that is neither str nor bytes, or `prefix` and `after` of different types.
- `bad-limit`: a `limit` that is not an int from 1 to 10,000.
- `full`: the store would grow past its quota, or a list past 16 MiB.
- `not-a-list`: `append` to a key that holds something else.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, Final

import msgspec
from msgspec import Raw
from zope.interface import alsoProvides, implementer

from raft import interfaces
from raft.codec import PLAIN, UNREADABLE, outline, refuse_extension
from raft.codec.scanning import Cursor, Steps, finish, header
from raft.errors import CommandError
from raft.interfaces import Context, Value
from raft.machines.encoded import NONE, appended, comparing, normalizing
from raft.machines.pages import Page, Pages
from raft.machines.slices import packed, unpacked

SCAN_LIMIT: Final = 10_000
"""The most pairs that one `scan` returns."""

SCAN_BYTES: Final = 1024 * 1024
"""A `scan` ends after this number of bytes of values, whatever its limit."""

LIST_BYTES: Final = 16 << 20
"""The size limit of `append` from version 2 on. A list that is already larger is exempt."""

RUN_BYTES: Final = 128 << 10
"""The largest run of commands that is applied in one call."""

DROPPED_PAGES: Final = 8
"""The number of pages of a discarded state that are freed in one step."""

_BYTES_KEY: Final = b"\xff"
"""Precedes a key of type bytes in the pages. Other keys are UTF-8, which never has this byte."""

_MATCHES: Final[Any] = object()
_DIFFERS: Final[Any] = object()
"""Markers that replace `expected` in a wide `cas`, which is compared during decoding."""

_encode: Final = PLAIN.encode_result
_encode_into: Final = msgspec.msgpack.Encoder().encode_into
_decode_raw: Final = msgspec.msgpack.Decoder(list[Raw]).decode


class _Set(msgspec.Struct, array_like=True, tag="set", forbid_unknown_fields=True, gc=False):
    key: str
    value: Any


_decode_set: Final = msgspec.msgpack.Decoder(_Set, ext_hook=refuse_extension).decode


@implementer(interfaces.IGradualStateMachine, interfaces.IPreparingStateMachine)
class KeyValueStore:
    """The default machine; the module docstring lists its commands and queries.

    A subclass gets decoded commands, has no quota, and is free to have versions of its own.
    """

    machine_name = "kv"
    machine_version = 1
    version = 2
    active_version = 1
    quota_bytes = 0
    inherited_bytes: int | None = None

    def __init__(self) -> None:
        self._pages = Pages()
        self._buffer = bytearray()
        if type(self) is KeyValueStore:
            alsoProvides(
                self,
                interfaces.IBatchStateMachine,
                interfaces.IEncodedStateMachine,
                interfaces.IQuotaStateMachine,
                interfaces.IVersionedStateMachine,
            )

    @property
    def used_bytes(self) -> int:
        """See `IQuotaStateMachine`."""
        return self._pages.size_bytes

    def switch(self, version: int) -> None:
        """Record the store's size at the switch to version 2, which enforces a quota on it."""
        self.inherited_bytes = self.used_bytes

    def apply(self, command: Value, context: Context) -> Value:
        """Apply a command that changes keys; the module docstring lists the commands."""
        # Handle `set` first, because its speed matters most.
        if type(command) is list and len(command) == 3 and command[0] == "set":
            key = command[1]
            name = key.encode() if type(key) is str else _name(key)
            # The result of `encode` would keep up to a third of unused memory.
            _encode_into(command[2], buffer := self._buffer)
            # Concatenation copies the buffer in half the time that `bytes()` takes.
            if self._pages.put(name, b"" + buffer, self.quota_bytes):
                return None
            raise self._full()
        match command:
            case ["delete", key]:
                return self._pages.delete(_name(key))
            case ["cas", key, expected, value]:
                return self._compare_and_set(_name(key), expected, value)
            case ["append", key, value]:
                return self._append(_name(key), value)
        raise CommandError(
            "bad-command", 'expected ["set", key, value], ["delete", key], cas or append'
        )

    def apply_leading(self, payloads: Sequence[bytes | memoryview]) -> int:
        """Apply the leading `set` commands with a str key, and return how many were applied.

        It stops at any other command and at the quota, and applies none if `payloads` exceed
        `RUN_BYTES`. See `IBatchStateMachine`.
        """
        if sum(map(len, payloads)) > RUN_BYTES:
            return 0
        pairs: list[tuple[bytes, bytes]] = []
        buffer = self._buffer
        # Stop at the first command that is not a plain `set`, and leave it to `apply`.
        with suppress(*UNREADABLE):
            for command in map(_decode_set, payloads):
                _encode_into(command.value, buffer)
                pairs.append((command.key.encode(), b"" + buffer))
        return self._pages.put_leading(pairs, self.quota_bytes)

    def _compare_and_set(self, name: bytes, expected: Value, value: Value) -> bool:
        if expected is not _MATCHES and (
            expected is _DIFFERS or not finish(self._comparing(name, _encode(expected)))
        ):
            return False
        _encode_into(value, self._buffer)
        if not self._pages.put(name, bytes(self._buffer), self.quota_bytes):
            raise self._full()
        return True

    def _comparing(self, name: bytes, expected: bytes) -> Steps[bool]:
        return comparing(self._pages.get(name) or NONE, expected)

    def _append(self, name: bytes, value: Value) -> int:
        stored = self._pages.get(name)
        if stored is None or stored == NONE:
            stored = header(0)
        found = appended(stored, _encode(value))
        if found is None:
            raise CommandError("not-a-list", "append needs a key that is absent or holds a list")
        longer, count = found
        if self.inherited_bytes is not None and len(stored) <= LIST_BYTES < len(longer):
            raise CommandError(
                "full", f"a list may have {LIST_BYTES:,} bytes; go on under another key"
            )
        if not self._pages.put(name, longer, self.quota_bytes):
            raise self._full()
        return count

    def _full(self) -> CommandError:
        return CommandError(
            "full",
            f"the store has {self.used_bytes:,} bytes, and would grow past its quota of "
            f"{self.quota_bytes:,}; delete keys, or raise limits.quota_bytes on every node",
        )

    def decoding(self, payload: memoryview) -> Steps[Value]:
        """Decode a command with many values in steps, leaving its large values encoded.

        For a `cas`, the comparison with the stored value is made here too. See
        `IEncodedStateMachine`.
        """
        command: Any = outline((yield from normalizing(payload)))
        if type(command) is not list or not command:
            return None
        if command[0] == "cas" and len(command) == 4 and type(command[1]) in (str, bytes):
            yield
            is_equal = yield from self._comparing(_name(command[1]), _encode(command[2]))
            command[2] = _MATCHES if is_equal else _DIFFERS
        return command

    def query(self, query: Value) -> Value:
        """Answer a query about keys; the module docstring lists the queries."""
        return PLAIN.decode_long(self.encoded_answer(query))

    def encoded_answer(self, query: Value) -> bytes:
        """See `IEncodedStateMachine`."""
        match query:
            case ["get", key]:
                return bytes(self._pages.get(_name(key)) or NONE)
            case ["scan", prefix, limit]:
                return self._scan(_name(prefix), limit, b"")
            case ["scan", prefix, limit, after]:
                if type(after) is not type(prefix):
                    raise CommandError("bad-key", "prefix and after must be of one type")
                return self._scan(_name(prefix), limit, _name(after) + b"\0")
            case ["count"]:
                return _encode(self._pages.count)
        raise CommandError("bad-command", 'expected ["get", key], scan or ["count"]')

    def _scan(self, prefix: bytes, limit: Value, low: bytes) -> bytes:
        if type(limit) is not int or not 1 <= limit <= SCAN_LIMIT:
            raise CommandError("bad-limit", f"limit must be an int from 1 to {SCAN_LIMIT}")
        found: list[tuple[str | bytes, Raw]] = []
        size = 0
        for name, value in self._pages.since(max(prefix, low)):
            if not name.startswith(prefix) or (not prefix and name.startswith(_BYTES_KEY)):
                break
            found.append((_key(name), Raw(bytes(value))))
            size += len(name) + len(value)
            if len(found) == limit or size >= SCAN_BYTES:
                break
        return _encode(found)

    def prepare(self, query: Value, may_work: bool) -> bool:
        """Return True, because the keys are always sorted."""
        return True

    def snapshot(self) -> Iterator[bytes]:
        """Return a snapshot of the current keys and values, in slices."""
        count = self._pages.count
        if self.inherited_bytes is None:
            return _Snapshot(["kv 1", count], self._pages.share())
        facts: Value = [count, self.quota_bytes, self.inherited_bytes]
        return _Snapshot(["kv 2", facts], self._pages.share())

    def restore(self, chunks: Iterator[bytes]) -> None:
        """Replace the state. Raise ValueError if the chunks are not a complete kv snapshot."""
        finish(self._filling(chunks))

    def restoring(self, chunks: Iterator[bytes]) -> Iterator[None]:
        """Restore like `restore`, but at most 2,000 keys per step, and free the old keys first."""
        return self._filling(chunks, drops_first=True)

    def _dropping(self) -> Steps[None]:
        old = self._pages.share()
        self._pages = Pages()
        while old:
            del old[-DROPPED_PAGES:]
            yield

    def _filling(self, chunks: Iterator[bytes], drops_first: bool = False) -> Steps[None]:
        slices, pages = unpacked(chunks, _encoded_values, pauses=True), Pages()
        first: list[Any] = []
        for first in slices:
            if first:
                break
            yield
        count, quota_bytes, inherited_bytes = _head(first[:2])
        if drops_first:
            # Free the old state first and in steps, so that memory never holds two states.
            yield from self._dropping()
        chunk: list[Any]
        for chunk in chain([first[2:]], slices):
            if len(chunk) % 2:
                raise ValueError("the snapshot holds a key without a value")
            keys: Any = PLAIN.decode_trusted(header(len(chunk) // 2) + b"".join(chunk[::2]))
            if not {str, bytes}.issuperset(map(type, keys)):
                raise ValueError("the snapshot holds a key that is neither str nor bytes")
            pages.extend(list(map(_name, keys)), chunk[1::2])
            yield
        if pages.count != count:
            raise ValueError(f"the snapshot holds {pages.count} keys where it promises {count}")
        self._pages = pages
        self.quota_bytes = quota_bytes
        self.inherited_bytes = inherited_bytes


class _Snapshot:
    """An iterator over the chunks of a snapshot, which releases each page after reading it."""

    def __init__(self, head: list[Value], pages: list[Page]) -> None:
        self._pages = pages[::-1]
        self._chunks = packed(chain(head, _keys_and_values(self._pages)))

    def __iter__(self) -> _Snapshot:
        return self

    def __next__(self) -> bytes:
        for chunk in self._chunks:
            return chunk
        if not self._pages:
            raise StopIteration
        del self._pages[-DROPPED_PAGES:]
        return b""

    def give_up(self) -> None:
        """See `IStateMachine.snapshot`."""
        self._chunks = iter(())

    def close(self) -> None:
        """See `IStateMachine.snapshot`."""
        self.give_up()
        self._pages.clear()


def _keys_and_values(pages: list[Page]) -> Iterator[Any]:
    while pages:
        page = pages.pop()
        for name in sorted(page):
            yield _key(name)
            yield Raw(bytes(page[name]))


def _encoded_values(content: memoryview) -> list[bytes]:
    return list(map(bytes, _decode_raw(content)))


def _head(words: list[bytes]) -> tuple[int, int, int | None]:
    """Return the number of keys, `quota_bytes` and `inherited_bytes` of a snapshot."""
    head = [PLAIN.decode_trusted(word) for word in words]
    match head:
        case ["kv 1", int(count)]:
            return count, 0, None
        case ["kv 2", [int(count), int(quota_bytes), int(inherited_bytes)]]:
            return count, quota_bytes, inherited_bytes
    origin = head[0] if head else None
    raise ValueError(f"expected a snapshot of format 'kv 1' or 'kv 2', not {origin!r}")


def _name(key: Value) -> bytes:
    """Return the bytes under which a str or bytes key is stored; refuse any other key."""
    if type(key) is str:
        return key.encode()
    if type(key) is bytes:
        return _BYTES_KEY + key
    kind: type = type(key)
    if kind is Raw and (entered := Cursor(key).enter()):
        kind = dict if entered[1] else list
    raise CommandError("bad-key", f"a key must be str or bytes, not {kind.__name__}")


def _key(name: bytes) -> str | bytes:
    return name[1:] if name[:1] == _BYTES_KEY else name.decode()
