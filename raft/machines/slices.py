"""Snapshots as slices: MessagePack arrays, each after its length as a u32, little-endian.

`restore` may get a snapshot's bytes with different chunk boundaries than `snapshot` produced. The
length prefix lets the reader find the slices again, and neither side ever holds more than one
slice.
"""

from __future__ import annotations

import gc
import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator, MappingView
from contextvars import ContextVar
from typing import Any, Final

import msgspec

import raft.codec  # noqa: F401 -- Before its modules, or two importing threads may deadlock.
from raft.codec.encoding import encode_msgpack
from raft.interfaces import Value

SLICE_BYTES: Final = 256 * 1024
"""The size after which a slice ends."""

SLICE_VALUES: Final = 4000
"""The most values in a slice: 2,000 keys and their values, which take under a millisecond."""

FROZEN: Final = ContextVar[object]("FROZEN", default=None)
"""The dict of the `Overlaid` whose view is making chunks, and which so needs no copy."""

_VIEWS: Final[dict[type, str]] = {type(getattr({}, it)()): it for it in ("items", "keys", "values")}
_LENGTH = struct.Struct("<I")
_decode = msgspec.msgpack.Decoder(list[object]).decode


def packed(values: Iterable[Value]) -> Iterator[bytes]:
    """Return `values` as slices, each at most about `SLICE_BYTES` and `SLICE_VALUES`.

    All but the last hold an even number of values, so that pairs stay together. A list, set, dict
    or view of a dict is copied now, but not the values in it. Anything else is read only as the
    slices are.
    """
    return _slices(_shallow_copy(values))


def _shallow_copy(values: Any) -> Iterable[Value]:
    if (method := _VIEWS.get(type(values))) is not None:
        # A view gives no other access to its dict, whose copy is much quicker than a list of items.
        (source,) = gc.get_referents(values)
        return values if source is FROZEN.get() else getattr(dict.copy(source), method)()  # type: ignore[no-any-return]
    is_live = isinstance(values, list | dict | set | deque | MappingView)
    return list(values) if is_live and values is not FROZEN.get() else values


def _slices(values: Iterable[Value]) -> Iterator[bytes]:
    chunk: list[object] = []
    size = 0
    for value in values:
        kind = type(value)
        if kind is str or kind is bytes or kind is msgspec.Raw:
            size += len(value)  # type: ignore[arg-type]
            chunk.append(value)
        elif kind is list or kind is dict:
            # The size of a container is known only once it is encoded, so keep that encoding.
            content = encode_msgpack(value)
            size += len(content)
            chunk.append(msgspec.Raw(content))
        else:
            chunk.append(value)
        if (size >= SLICE_BYTES or len(chunk) >= SLICE_VALUES) and not len(chunk) & 1:
            yield _slice(chunk)
            chunk, size = [], 0
    if chunk:
        yield _slice(chunk)


def _slice(chunk: list[object]) -> bytes:
    content = encode_msgpack(chunk)
    return _LENGTH.pack(len(content)) + content


def unpacked(
    chunks: Iterable[bytes],
    decode: Callable[[memoryview], list[Any]] = _decode,
    pauses: bool = False,
) -> Iterator[list[Value]]:
    """Yield a list of values for each slice in `chunks`; raise ValueError for a damaged one.

    With `pauses`, an empty list is yielded after each chunk within a long slice, so that the caller
    can yield to the reactor.
    """
    held = bytearray()
    for chunk in chunks:
        held += chunk
        offset = 0
        while len(held) - offset >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(held, offset)
            end = offset + _LENGTH.size + length
            if end > len(held):
                break
            with memoryview(held) as view:
                yield decode(view[offset + _LENGTH.size : end])
            offset = end
        del held[:offset]
        if pauses and len(held) > SLICE_BYTES:
            yield []
    if held:
        raise ValueError(f"the snapshot ends within a slice: {len(held)} bytes are left over")


def one_by_one(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Regroup a snapshot's bytes so that each yielded chunk is exactly one length-prefixed slice.

    A reader can then stop after its own slices, and leave the rest to another reader.
    """
    held = bytearray()
    for chunk in chunks:
        held += chunk
        while len(held) >= _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(held)[0]
            if end > len(held):
                break
            yield bytes(held[:end])
            del held[:end]
    if held:
        yield bytes(held)
