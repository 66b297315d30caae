"""The rolling digest: equal on all servers of a cluster that have applied the same entries.

Two servers that have applied the same entry must have the same digest there, or the machine of
one of them has diverged: it looked at a clock, at chance, at the order of a set, or its memory is
bad. The digest covers, in the order of the log, the result of every command or the code of its
error (never an error's text), every session that ended, and, from one multiple of 256 entries to
the next, the bytes of the entries themselves. Its cost is paid once for a run of entries: a command
whose result is None adds nothing to that.

The digest is 64 bits: the CRC-32 of all that was told, and the CRC-32 of the same bytes after each
was put in another's place by a fixed table. The second does not follow from the first, for the
table is not linear; both go on from any index with nothing but themselves in hand, so that they
travel in snapshots and notes. The digest does not protect from a server that lies.

The digest at each of the last entries is known (`at`): so the first entry at which two servers
differ can be found.

*Told* is a stream of MessagePack values, in turn the index of an entry and its outcome. An
index may come several times, or not at all if an entry had no outcome.

Format 2 tells for an entry:

    boolean, integer, float   itself; an integer above 64 bits as b"int"; each NaN with the bits
                              7ff8000000000000
    text or bytes up to 64    itself; text that is no Unicode as b"str"
    any other result          its MessagePack as bytes, in an order that does not depend on how a
                              dict or set was filled
    an error                  its code as bytes; b"COMMAND_ERROR:reason", b"COMMAND_FAILED:class"
    an ended session          b"evicted ", b"expired " or b"closed ", and its id
    other session entries     the answer as bytes
    effects                   before the result of a replicated class's command: the CRC-32 of the
                              keys and canonical bytes of all rows and fields that it has written

Bytes longer than 64 are told as two checksums: their CRC-32, and that of the bytes replaced by the
table. The table is all bytes in the order of their SHA-256.

While a class's schema of format 1 is in force, nodes of txraft 0.1 may be members, and they know no
effects. Effects then go into a checksum of their own, which only this node's checkpoint has.

The digest is 0 before the first entry, and its origin is 0. After a snapshot without a digest it is
0 and its origin is the snapshot's last entry; it then begins with 0 again at each no-op, whose
index is then its origin. Only digests with the same format and origin are compared.
"""

from __future__ import annotations

import struct
from collections import deque
from hashlib import sha256
from typing import Any, Final

import msgspec
from attrs import define, field
from zlib_ng.zlib_ng import crc32

from raft.codec import ENCODE_ERRORS
from raft.errors import RaftError
from raft.replica.error_facts import digest_text

FORMAT: Final = 2
"""The format of digests; servers send it, and only digests of the same format are compared."""
EFFECTS_FORMAT: Final = 3
"""The number under which a snapshot has the checksum of the effects that are not in the digest."""
BLOCK_ENTRIES: Final = 256
"""At each multiple of it the bytes of the entries themselves go into the digest.

Every record has its own checksum, so this only finds bad memory, and need not be done for each
entry.
"""
KEPT_BLOCKS: Final = 64
KEPT_BYTES: Final = 32_768
"""The most bytes that are kept of a block; a larger one has known digests at its ends alone."""

SHORT_BYTES: Final = 64
"""The longest strings that are told as they are, like booleans and integers."""

_ELSEWHERE: Final = bytes(sorted(range(256), key=lambda byte: sha256(bytes((byte,))).digest()))
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list).decode
_PAIR: Final = struct.Struct("<II")
_WORD: Final = struct.Struct("<I")

Told = list[Any]


def stream_of(told: Told) -> bytes:
    """Return `told` as MessagePack values one after the other, without a header."""
    try:
        array = _encode(told)
    except ENCODE_ERRORS:
        # A huge integer, or text that is no Unicode, is told by the name of its type.
        named = (each if _is_encodable(each) else type(each).__name__.encode() for each in told)
        array = _encode(list(named))
    # The header's length depends on the number of values, and that on where a slice ended.
    return array[1 if len(told) < 16 else 3 if len(told) < 65536 else 5 :]


def _is_encodable(value: object) -> bool:
    try:
        _encode(value)
    except ENCODE_ERRORS:
        return False
    return True


def folded(content: bytes) -> bytes:
    """Return `content` if it is short, else 64 bits of checksums of it."""
    if len(content) <= SHORT_BYTES:
        return content
    return _PAIR.pack(crc32(content), crc32(content.translate(_ELSEWHERE)))


def _advanced(value: int, content: bytes) -> int:
    """Return the digest `value` with `content` added."""
    straight = crc32(content, value >> 32)
    return straight << 32 | crc32(content.translate(_ELSEWHERE), value & 0xFFFFFFFF)


@define(eq=False)
class _Block:
    """The part of the stream after the entry `after`, where the digest was `value`."""

    after: int
    value: int
    chunks: list[bytes] = field(factory=list)
    count: int = 0
    size_bytes: int = 0
    is_known: bool = True
    """Whether `chunks` is all that was told; false if it was too much to keep."""

    def add(self, chunk: bytes, count: int) -> None:
        self.size_bytes += len(chunk)
        if self.size_bytes <= KEPT_BYTES:
            self.chunks.append(chunk)
            self.count += count
        else:
            self.chunks.clear()
            self.is_known = False

    def value_at(self, index: int) -> int | None:
        """Return the digest at `index`, which is in this block; None if that is unknown."""
        if index == self.after:
            return self.value
        if not self.is_known:
            return None
        told = _decode(b"\xdd" + self.count.to_bytes(4, "big") + b"".join(self.chunks))
        until = next((at for at in range(0, len(told), 2) if told[at] > index), len(told))
        return _advanced(self.value, stream_of(told[:until]))


@define(eq=False)
class Digest:
    """The digest of one replica.

    Attributes:
        index: of the last entry that it covers.
        value: the digest there, 64 bits.
        records_crc: the CRC-32 of all entries' records up to there.
        origin: 0 if it covers the log from its first entry on. Otherwise it began after this
            entry, because the restored snapshot had no digest: such digests begin again at every
            election, so that they can be compared after it.
        told: the part of the stream that is not in the digest yet.
        local_effects: the CRC-32 of the effects that are not in the digest.
        local_origin: 0, or the last entry of the snapshot that had no such checksum.
    """

    index: int = 0
    value: int = 0
    records_crc: int = 0
    origin: int = 0
    told: Told = field(factory=list)
    local_effects: int = 0
    local_origin: int = 0
    _blocks: deque[_Block] = field(factory=lambda: deque([_Block(0, 0)], maxlen=KEPT_BLOCKS))

    def answered(self, index: int, content: bytes) -> None:
        """Tell an encoded result; a boolean or an integer may go into `told` as it is instead."""
        self.told += (index, folded(content))

    def changed(self, index: int, effects: bytes, is_shared: bool) -> None:
        """Add what a command has written; see `IClassMachine.record_effects`."""
        if is_shared:
            self.told += (index, crc32(effects))
        else:
            self.local_effects = crc32(effects, self.local_effects)

    def refused(self, index: int, error: RaftError) -> None:
        """Tell the error of a command."""
        self.told += (index, folded(digest_text(error)))

    def reach(self, index: int, records: bytes, start: int, end: int) -> None:
        """Add the entries up to `index`, all of them told; their records are `records[start:end]`.

        Call it at every multiple of `BLOCK_ENTRIES` that is passed, and at any other index.
        """
        if index == self.index:
            return
        self.records_crc = crc32(memoryview(records)[start:end], self.records_crc)
        self.index = index
        self._settle()
        if index % BLOCK_ENTRIES == 0:
            self.value = _advanced(self.value, _WORD.pack(self.records_crc))
            self._blocks.append(_Block(index, self.value))

    def _settle(self) -> None:
        told = self.told
        if told:
            chunk = stream_of(told)
            self.value = _advanced(self.value, chunk)
            self._blocks[-1].add(chunk, len(told))
            told.clear()

    def begin_term(self, index: int) -> None:
        """Begin a leader's term at entry `index`: a digest without the whole log begins again.

        The entry itself is not told, since it is not reached yet.
        """
        if self.origin:
            self.told.clear()
            self._go_on(index, 0, index)

    def resume(self, index: int, records_crc: int, value: int | None, origin: int = 0) -> None:
        """Go on from entry `index`, as a snapshot or a machine's notes say.

        With the `value` None the digest up to there is unknown.
        """
        self.told.clear()
        self.index, self.records_crc = index, records_crc
        if value is None:
            self._go_on(index, 0, index)
        else:
            self._go_on(index, value, origin)

    def _go_on(self, index: int, value: int, origin: int) -> None:
        self.value, self.origin = value, origin
        self._blocks.clear()
        self._blocks.append(_Block(index, value))

    def at(self, index: int) -> int | None:
        """Return the digest at entry `index`; None if it is unknown, or forgotten."""
        if index >= self.index:
            return self.value if index == self.index else None
        block = next((each for each in reversed(self._blocks) if each.after <= index), None)
        return block.value_at(index) if block is not None else None

    @property
    def oldest(self) -> int:
        """The oldest entry at which the digest may still be known."""
        return self._blocks[0].after
