"""Encoding of the structured arguments of the AMP commands. This module imports no Twisted.

Arguments are plain values in MessagePack. Each is decoded against its expected type, so input
cannot construct arbitrary objects.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from raft import errors
from raft.codec import UNREADABLE
from raft.core.configuration import Member

PROTOCOL_VERSION: Final = 1
"""The version of the protocol that `raft.transport.commands` declares. It is sent in `Hello`."""

NUMBER_END: Final = 1 << 63
"""Indexes, terms and sizes on the wire are below this."""

Result = Any
"""The result of one item of a batch: a plain value, or a `RaftError` instance."""


class BadValue(ValueError):
    """An argument or response value that cannot be decoded as the expected type."""


_commands_decoder = msgspec.msgpack.Decoder(list[bytes])
_commands_encode = msgspec.msgpack.Encoder().encode
_plain_decode = msgspec.msgpack.Decoder().decode


def pack_commands(commands: Sequence[bytes]) -> bytes:
    """Return encoded commands (or queries) as the MessagePack array of a batch."""
    return _commands_encode(commands)


def unpack_commands(packed: bytes) -> list[bytes]:
    """Return the encoded commands of a batch.

    Raises:
        BadValue: `packed` is not a MessagePack array of byte strings.
    """
    try:
        return _commands_decoder.decode(packed)
    except UNREADABLE as error:
        raise BadValue(f"not an array of byte strings: {error}") from error


def pack_array(items: Sequence[bytes]) -> bytes:
    """Return the MessagePack array whose elements are `items`, already encoded."""
    count = len(items)
    if count < 16:
        return bytes((0x90 | count,)) + b"".join(items)
    if count < 1 << 16:
        return b"\xdc" + count.to_bytes(2, "big") + b"".join(items)
    return b"\xdd" + count.to_bytes(4, "big") + b"".join(items)


def pack_result(encoded: bytes) -> bytes:
    """Return the item of a successful result: `["", value]`, the value already encoded."""
    return b"\x92\xa0" + encoded


def pack_error(error: errors.RaftError) -> bytes:
    """Return the item of a failed command: `[code, facts]`."""
    return _commands_encode((error.code, error.to_wire()))


def pack_results(outcomes: Iterable[bytes | errors.RaftError]) -> bytes:
    """Return the results of a batch: for each item an encoded value, or its error."""
    return pack_array(
        [
            b"\x92\xa0" + outcome if isinstance(outcome, bytes) else pack_error(outcome)
            for outcome in outcomes
        ]
    )


_results_decoder = msgspec.msgpack.Decoder(list[tuple[str, Any]])
_items_decoder = msgspec.msgpack.Decoder(list[tuple[str, msgspec.Raw]])


def unpack_results(packed: bytes) -> list[Result]:
    """Return for each item of a batch its plain value, or its error as an instance.

    Raises:
        BadValue: `packed` is not an array of (code, value) pairs.
    """
    try:
        pairs = _results_decoder.decode(packed)
    except UNREADABLE:
        return _unpack_each(packed)
    return [value if not code else _error(code, value) for code, value in pairs]


def _unpack_each(packed: bytes) -> list[Result]:
    """Decode the items one by one, so that an undecodable value fails only its own item."""
    try:
        items = _items_decoder.decode(packed)
    except UNREADABLE as error:
        raise BadValue(f"not an array of results: {error}") from error
    results: list[Result] = []
    for code, content in items:
        try:
            value = msgspec.msgpack.decode(content)
        except UNREADABLE as error:
            value = {"message": f"the result cannot be decoded: {error}"}
            code = code or errors.ResultDropped.code
        results.append(_error(code, value) if code else value)
    return results


def _error(code: str, facts: object) -> errors.RaftError:
    if not isinstance(facts, dict):
        facts = {"message": str(facts)}
    return errors.from_wire(code, facts)


def describe_error(error: errors.RaftError) -> bytes:
    """Return the description of an AMP error: a JSON object with the error's facts.

    If the object would exceed 4,096 bytes, each text in it is cut to 200 characters.
    """
    facts = error.to_wire()
    described = json.dumps(facts).encode("ascii")
    # Stock AMP closes the connection if a description exceeds 64 KiB, so stay well below that.
    return described if len(described) <= 4096 else json.dumps(_clipped(facts)).encode("ascii")


def _clipped(facts: dict[str, errors.Fact]) -> dict[str, errors.Fact]:
    return {name: fact[:200] if isinstance(fact, str) else fact for name, fact in facts.items()}


def error_from_description(code: str, description: str | bytes) -> errors.RaftError:
    """Return the error of an AMP error code and its description."""
    text = description.decode("utf-8", "replace") if isinstance(description, bytes) else description
    try:
        facts = json.loads(text)
    except (ValueError, RecursionError):
        facts = {"message": text}
    return _error(code, facts)


def pack_plain(value: object) -> bytes:
    """Encode a plain value as MessagePack, for responses such as `Status` and `GetEntry`."""
    return msgspec.msgpack.encode(value)


def unpack_plain(packed: bytes) -> Any:
    """Decode a plain value; raise `BadValue` if `packed` is not valid MessagePack."""
    try:
        return _plain_decode(packed)
    except UNREADABLE as error:
        raise BadValue(f"not valid MessagePack: {error}") from error


def pack_sessions(sessions: Sequence[bytes]) -> bytes:
    """Encode session ids in the format that `KeepSessions` and log entries share."""
    return pack_plain(list(sessions))


_present_decoder = msgspec.msgpack.Decoder(list[bool])


def unpack_present(packed: bytes) -> list[bool]:
    """Decode one boolean per session, True if it exists; raise `BadValue` if malformed."""
    try:
        return _present_decoder.decode(packed)
    except UNREADABLE as error:
        raise BadValue(f"not an array of booleans: {error}") from error


def checked_index(index: int | None) -> int | None:
    """Return an `expected_index` argument unchanged; raise `BadCommand` if it is negative."""
    if index is not None and index < 0:
        raise errors.BadCommand(f"expected_index is {index}; it must be 0 or more")
    return index


class _MemberForm(msgspec.Struct, frozen=True):
    id: str
    peer_address: str = ""
    client_address: str = ""
    voter: bool = True
    incarnation: str = ""


_members_decoder = msgspec.msgpack.Decoder(list[_MemberForm])


def pack_members(members: Iterable[Member]) -> bytes:
    """Return members as `SetConfiguration` takes them: a MessagePack array of maps."""
    return msgspec.msgpack.encode(
        [
            _MemberForm(m.id, m.peer_address, m.client_address, m.voter, m.incarnation)
            for m in members
        ]
    )


def unpack_members(packed: bytes) -> tuple[Member, ...]:
    """Return the members; only `id` is required, unknown keys are ignored.

    Raises:
        BadValue: `packed` is not an array of member maps.
    """
    try:
        forms = _members_decoder.decode(packed)
    except UNREADABLE as error:
        raise BadValue(f"not an array of members: {error}") from error
    return tuple(
        Member(m.id, m.incarnation, m.peer_address, m.client_address, m.voter) for m in forms
    )
