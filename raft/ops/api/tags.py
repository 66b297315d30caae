"""Adds and removes the tags of `raft.codec.tagged` in MessagePack, a run of values at a time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from raft.codec import PLAIN
from raft.codec.scanning import CONTAINERS, Cursor, Steps, header
from raft.codec.tagged import is_tag, tagged, untagged

_decode: Final[Callable[[bytes | memoryview], Any]] = PLAIN.decode_trusted
_encode: Final = PLAIN.encode_result

_MAP: Final = header(1, True) + _encode("$map")
_PAIR: Final = header(2)


def with_tags(cursor: Cursor) -> Steps[bytes]:
    """Return the next value with only the types of JSON."""
    if (entered := cursor.enter()) is None:
        return _encode(tagged(_decode(cursor.value())))
    count, is_dict = entered
    if not is_dict:
        return (yield from _list(cursor, count, tagged, with_tags))
    # Only the last key shows whether this can be an object, so both forms are kept.
    members, pairs, is_object, left = [header(count, True)], [_MAP, header(count)], True, count
    while left:
        size, run = cursor.run(left, True)
        found = _decode(run if size else cursor.key())
        is_object &= all(type(key) is str for key in found) and not (count == 1 and is_tag(found))
        # One part for each run: joining millions of parts would be a long step.
        if size:
            encoded = [_encode(tagged(key)) + _encode(tagged(each)) for key, each in found.items()]
        else:
            encoded = [_encode(tagged(*found)) + (yield from with_tags(cursor))]
        members.append(b"".join(encoded))
        pairs.append(_PAIR + _PAIR.join(encoded))
        left -= size or 1
        yield
    return b"".join(members if is_object else pairs)


def without_tags(cursor: Cursor) -> Steps[bytes]:
    """Return the value for which the next one stands; raise ValueError for a bad tag."""
    if (entered := cursor.enter()) is None:
        return bytes(cursor.value())
    left, is_dict = entered
    if not is_dict:
        return (yield from _list(cursor, left, _plain, without_tags))
    parts, count, is_single = list[bytes](), left, left == 1
    while left:
        size, run = cursor.run(left, True)
        found = _decode(run if size else cursor.key())
        if is_single and is_tag(found):
            return _encode(_plain(found)) if size else (yield from _long_tag(cursor, *found))
        if size:
            plain = {key: _plain(each) for key, each in found.items()}
            parts.append(_encode(plain)[len(header(len(plain))) :])
            # JSON may repeat a key, and its last value counts.
            count -= size - len(plain)
        else:
            parts += _encode(*found), (yield from without_tags(cursor))
        left -= size or 1
        yield
    return header(count, True) + b"".join(parts)


def _long_tag(cursor: Cursor, tag: str) -> Steps[bytes]:
    if cursor.rest[0] not in CONTAINERS:
        return _encode(untagged({tag: _decode(cursor.value())}))
    left, is_dict = cursor.enter() or (0, True)
    if is_dict or tag != "$map":
        raise ValueError(f"{tag} cannot hold this list or object")
    parts = [header(left, True)]
    while left:
        size, run = cursor.run(left, False)
        if size:
            parts.append(_encode(_plain({tag: _decode(run)}))[len(header(size)) :])
        elif cursor.enter() == (2, False):
            parts += (yield from without_tags(cursor)), (yield from without_tags(cursor))
        else:
            raise ValueError("$map needs a list of [KEY, VALUE]")
        left -= size or 1
        yield
    return b"".join(parts)


def _list(
    cursor: Cursor, left: int, short: Callable[[Any], Any], long: Callable[[Cursor], Steps[bytes]]
) -> Steps[bytes]:
    """Convert the items of a list: those that fit into a run with `short`, others with `long`."""
    parts = [header(left)]
    while left:
        size, run = cursor.run(left, False)
        if size:
            parts.append(_encode(short(_decode(run)))[len(header(size)) :])
        else:
            parts.append((yield from long(cursor)))
        left -= size or 1
        yield
    return b"".join(parts)


def _plain(value: Any) -> Any:
    if type(value) is dict:
        return untagged({key: _plain(each) for key, each in value.items()})
    return [_plain(each) for each in value] if type(value) is list else value
