"""A fast parser and encoder for AMP boxes, with size limits.

A box is a sequence of key-value pairs, terminated by a key of length zero. Each key and each value
is preceded by its length in two big-endian bytes. `twisted.protocols.amp` parses one string at a
time through a state machine, and does not limit the size of a box. This module parses the received
bytes in a single loop, because this is the hot path of every connection. Tests check that it yields
the same boxes as stock AMP, however the stream is split.

The work that a hostile peer can cause is bounded. An incomplete box holds at most `limit_bytes` and
`limit_keys`, its complete pairs are never scanned again, and the bytes of an incomplete pair are
only buffered until the pair is complete.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

Box = dict[bytes, bytes]
"""A parsed box, as values by key. If a key is repeated, the last value wins, as in AMP."""

Buffer = bytes | memoryview
"""A chunk of bytes to write."""

KEY_BYTES = 255
"""The longest key of AMP."""
VALUE_BYTES = 65535
"""The longest value of AMP."""
CHUNK_BYTES = 65000
"""The size of the chunks into which a large value is split, one per numbered key."""
HANDSHAKE_BOX_BYTES = 4096
"""The largest box before the handshake is done."""
HANDSHAKE_KEYS = 64
"""The greatest number of keys in a box before the handshake is done."""
BOX_BYTES = (1 << 20) + 8192
"""The largest box between nodes after the handshake: 1 MiB of payload plus overhead."""
BOX_KEYS = 256
"""The greatest number of keys in a box after the handshake."""


class BadBox(ValueError):
    """The bytes are not an AMP box, or exceed the limits. The connection must be closed."""


class BoxParser:
    """An incremental parser that splits a byte stream into boxes.

    Attributes:
        limit_bytes: the largest box accepted, including length prefixes and terminator.
        limit_keys: the greatest number of keys in one box.

        finished: the number of boxes that were delivered so far.

    Both limits may be changed at any time, even from within `received`. They apply from the next
    box on.
    """

    __slots__ = (
        "_base",
        "_fields",
        "_needed",
        "_pending",
        "_stopped",
        "finished",
        "is_between_boxes",
        "limit_bytes",
        "limit_keys",
    )

    def __init__(self, limit_bytes: int = BOX_BYTES, limit_keys: int = BOX_KEYS) -> None:
        """Start with an empty stream."""
        self.limit_bytes = limit_bytes
        self.limit_keys = limit_keys
        # The bytes of the incomplete pair, and how many it needs before parsing is retried.
        self._pending: bytes | bytearray = b""
        self._needed = 0
        # The complete pairs of the incomplete box, and their size in bytes.
        self._fields: Box = {}
        self._base = 0
        self._stopped = False
        self.finished = 0
        self.is_between_boxes = True
        """Whether the parser is running and the next byte begins a new box."""

    @property
    def unfinished(self) -> bool:
        """Whether part of a box has arrived and its end has not."""
        return bool(self._pending or self._fields)

    @property
    def beginning(self) -> Box:
        """The complete pairs of the box that is arriving."""
        return self._fields

    @property
    def position(self) -> tuple[int, int]:
        """The number of complete boxes, and the bytes of the next. It changes as bytes arrive."""
        return self.finished, self._base + len(self._pending)

    def stop(self) -> None:
        """Deliver nothing more, not even boxes that have already arrived."""
        self._stopped = True
        self.is_between_boxes = False

    def feed(self, octets: bytes, received: Callable[[Box], object]) -> None:
        """Parse the next bytes of the stream, and call `received` with each complete box.

        Raises:
            BadBox: the stream is malformed or exceeds the limits. Earlier boxes have been
                delivered, and the parser is stopped.
        """
        pending = self._pending
        self.is_between_boxes = False
        if pending:
            if len(pending) + len(octets) < self._needed:
                # Append in place, so that many tiny reads do not each copy the whole buffer.
                self._pending = pending if type(pending) is bytearray else bytearray(pending)
                self._pending += octets
                return
            octets = b"".join((pending, octets))
            self._pending = b""
        start, position, end = -self._base, 0, len(octets)
        fields, last = self._fields, end - 1
        while position < last:
            key_length = octets[position + 1]
            if octets[position]:
                self._check(0, 0, key_length | octets[position] << 8)
            if not key_length:
                position += 2
                if position - start > self.limit_bytes or len(fields) > self.limit_keys:
                    self._check(position - start, len(fields))
                box, fields = fields, {}
                start = position
                if not self._stopped:
                    self.finished += 1
                    received(box)
                if self._stopped:
                    return
                continue
            value_at = stop = position + key_length + 4
            if value_at <= end:
                stop += octets[value_at - 2] * 256 + octets[value_at - 1]
            if stop > end:
                self._check(stop - start, len(fields))
                self._needed = stop - position
                break
            fields[octets[position + 2 : value_at - 2]] = octets[value_at:stop]
            position = stop
        else:
            self._needed = 2
        if fields:
            self._check(position - start, len(fields))
        self._base = position - start
        self._fields = fields
        if position < end:
            self._pending = octets[position:]
        self.is_between_boxes = not (self._pending or fields or self._stopped)

    def _check(self, size_bytes: int, keys: int, key_length: int = 0) -> None:
        """Stop the parser and raise `BadBox` if a partly or fully read box exceeds the limits."""
        if key_length > KEY_BYTES:
            reason = f"a key of {key_length} bytes, the limit is {KEY_BYTES}"
        elif size_bytes > self.limit_bytes or keys > self.limit_keys:
            reason = (
                f"a box of {size_bytes} bytes or more with {keys} keys or more, the limits are "
                f"{self.limit_bytes} bytes and {self.limit_keys} keys"
            )
        else:
            return
        self._stopped = True
        raise BadBox(reason)


def pair(key: bytes, value: bytes) -> bytes:
    """Encode one key-value pair of a box. `value` may have at most 65,535 bytes."""
    return b"".join((len(key).to_bytes(2), key, len(value).to_bytes(2), value))


def pair_heads(key: bytes) -> tuple[bytes, ...]:
    """Return the bytes that precede a short value of `key`, indexed by the value's length."""
    return tuple(pair(key, b"")[:-2] + size.to_bytes(2) for size in range(64))


def encode_box(pairs: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Return the box of `pairs`, in their order.

    Raises:
        ValueError: a key is empty or longer than 255 bytes, or a value is longer than
            65,535: use `spread` for those.
    """
    chunks = []
    for key, value in pairs:
        if not 0 < len(key) <= KEY_BYTES:
            raise ValueError(
                f"the key {key[:20]!r} has {len(key)} bytes, but 1 to 255 are allowed in an AMP box"
            )
        if len(value) > VALUE_BYTES:
            raise ValueError(
                f"the value of {key!r} has {len(value)} bytes, but at most 65535 are allowed in "
                "an AMP box"
            )
        chunks.append(pair(key, value))
    chunks.append(b"\0\0")
    return b"".join(chunks)


def spread(key: bytes, value: bytes) -> list[tuple[bytes, bytes]]:
    """Return the pairs that carry `value`: `key`, then `key.1`, `key.2` and so on.

    Each but the last holds 65,000 bytes. An empty value is one pair.
    """
    if len(value) <= CHUNK_BYTES:
        return [(key, value)]
    return [
        (key if offset == 0 else b"%b.%d" % (key, offset // CHUNK_BYTES),
         value[offset : offset + CHUNK_BYTES])
        for offset in range(0, len(value), CHUNK_BYTES)
    ]  # fmt: skip


def close_box(head: bytes, key: bytes, value: Buffer) -> bytes:
    """Return a complete box: the encoded pairs in `head`, then `value` under `key`.

    A large value is split over numbered keys, as by `spread`.
    """
    if (size := len(value)) <= CHUNK_BYTES:
        return b"%b\0%c%b%b%b\0\0" % (head, len(key), key, size.to_bytes(2), bytes(value))
    return b"".join(cut_box(head, key, value))


def answer_box(ask: bytes, results: bytes, more: bytes = b"") -> bytes | list[Buffer]:
    """Return the response box for the request `ask`, with `more` pairs and a batch's results.

    A large one is a list of chunks, as from `cut_box`, because a copy may not fit into memory.
    """
    size = len(results)
    if size > CHUNK_BYTES:
        return cut_box(pair(b"_answer", ask) + more, b"results", results)
    # The same encoding in one step, because this runs once for every unbatched write.
    tail = (len(ask), ask, more, size >> 8, size & 255, results)
    return b"\0\x07_answer\0%c%b%b\0\x07results%c%c%b\0\0" % tail


def cut_box(head: bytes, key: bytes, value: Buffer) -> list[Buffer]:
    """Return a box of the encoded pairs in `head` and `value` under `key`, as a list of chunks.

    The chunks must be written in order. Those of a large value are memory views, because copying a
    megabyte costs more than all other work on the box.
    """
    size = len(value)
    if size <= CHUNK_BYTES:
        return [b"".join((head, len(key).to_bytes(2), key, size.to_bytes(2), value, b"\0\0"))]
    chunks: list[Buffer] = [head]
    view = memoryview(value)
    for offset in range(0, size, CHUNK_BYTES):
        name = key if offset == 0 else b"%b.%d" % (key, offset // CHUNK_BYTES)
        chunk = view[offset : offset + CHUNK_BYTES]
        size = len(chunk)
        chunks += (b"%c%c%b%c%c" % (0, len(name), name, size >> 8, size & 255), chunk)
    chunks.append(b"\0\0")
    return chunks


def gather(fields: Box, key: bytes) -> bytes:
    """Reassemble the value that `spread` split over `key`, `key.1` and so on.

    Raises:
        KeyError: `key` itself is not there.
    """
    first = fields[key]
    number = 1
    more = fields.get(key + b".1")
    if more is None:
        return first
    chunks = [first]
    while more is not None:
        chunks.append(more)
        number += 1
        more = fields.get(b"%b.%d" % (key, number))
    return b"".join(chunks)
