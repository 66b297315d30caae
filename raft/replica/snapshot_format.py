"""The bytes around the machine's own in a snapshot: a header with a version, and sections.

Layout: 8 bytes `RAFTSNAP`, u16 version, u32 length of the header (little-endian), the
header as a MessagePack map, the sections that it lists, then the machine's own bytes. A
section is a run of slices, each after its length as a u32, and ends with a length of 0: its
size need not be known when it begins.
Checksums, sizes and file names belong to the storage.

Keys of the header:

    records_crc   goes on with the checksum of all applied records
    digests       [value, origin] of the digest, by the number of its format
    outcomes_crc  0
    seed          the source of random values
    sections      [[name, version], ...]

A reader that does not know the version or a section refuses the snapshot: to drop state silently
would be divergence. The sections, each left out if it would be empty:

    sessions  1  see `raft.replica.sessions`
    version   1  the state machine's version in force, if above 1: MessagePack
    recovery  1  the payload of the entry by which a survivor went on alone
    skips     1  [index of each skipped entry, ...]

The built-in state machines write slices of the same kind, each one MessagePack array. `kv`: "kv 1",
the number of keys, then keys and values in turn; from version 2 on it begins with "kv 2" and
[number of keys, quota, size at the switch to version 2]. `stack`: its values, the top one first.
`echo`: nothing. `sqlite`: the database file.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

import msgspec
from attrs import define

from raft.codec import UNREADABLE
from raft.errors import StateMachineFailed

CHUNK_BYTES: Final = 1024 * 1024
"""The longest chunk that `wrap` gives."""

_MAGIC = b"RAFTSNAP"
_VERSION = 1
_PREAMBLE = struct.Struct("<8sHI")
_LENGTH = struct.Struct("<I")
_HEADER_LIMIT_BYTES = 65536


class Header(msgspec.Struct):
    """The header before the machine's bytes.

    `sections` lists (name, version) of the sections after it. A reader must know
    them all: state that is dropped silently is divergence. `digests` has the value and origin of
    `raft.replica.digest` by its format's number: other releases may know another format, or none.
    `outcomes_crc` is always 0: a release without digests kept a checksum there.
    """

    records_crc: int
    outcomes_crc: int
    seed: bytes = b""
    digests: dict[int, tuple[int, int]] = {}
    sections: list[tuple[str, int]] = []


class GivenUp(Exception):
    """Thrown into the chunks of a snapshot that is given up: see `wrap`."""


def wrap(
    header: Header, chunks: Iterable[bytes], sections: Sequence[Iterable[bytes]] = ()
) -> Iterator[bytes]:
    """Return the header, the slices of `sections`, then the machine's chunks; long ones are cut.

    `sections` are those that the header lists, in its order; no slice of them is empty.
    After a `GivenUp` come empty chunks only, while the machine tidies up: if its chunks have
    a method `give_up`, that is called and they are exhausted. Closing does it all at once.
    """
    wrapped = _wrapped(header, chunks, sections)
    # A generator that was never entered would never close the files of the machine.
    next(wrapped)
    return wrapped


def _wrapped(
    header: Header, chunks: Iterable[bytes], sections: Sequence[Iterable[bytes]]
) -> Iterator[bytes]:
    content = msgspec.msgpack.encode(header)
    try:
        yield b""
        yield _PREAMBLE.pack(_MAGIC, _VERSION, len(content)) + content
        for section in sections:
            for part in section:
                yield from _cut(_LENGTH.pack(len(part)) + part)
            yield _LENGTH.pack(0)
        for chunk in chunks:
            yield from _cut(chunk)
    except GivenUp:
        give_up = getattr(chunks, "give_up", None)
        if give_up is not None:
            give_up()
            for _ in chunks:
                yield b""
    finally:
        # A machine may hold on to its view until it knows that the reading has ended.
        for each in (*sections, chunks):
            close = getattr(each, "close", None)
            if close is not None:
                close()


def _cut(chunk: bytes) -> Iterator[bytes]:
    if len(chunk) <= CHUNK_BYTES:
        yield chunk
    else:
        for start in range(0, len(chunk), CHUNK_BYTES):
            yield chunk[start : start + CHUNK_BYTES]


@define
class Content:
    """A snapshot's content that is being read: its sections in order, then the rest."""

    header: Header
    _held: bytes
    _chunks: Iterator[bytes]
    _at: int = 0
    """The offset in `_held` of the next bytes."""

    def section(self) -> Iterator[bytes]:
        """Yield the slices of the next section; exhaust it before anything else is read."""
        while length := _LENGTH.unpack(self._take(_LENGTH.size))[0]:
            yield self._take(length)

    def rest(self) -> Iterator[bytes]:
        """Return the machine's bytes; their borders may differ from those given."""
        return chain((self._held[self._at :],), self._chunks)

    def _take(self, size: int) -> bytes:
        if len(self._held) - self._at < size:
            chunks = [self._held[self._at :]]
            held = len(chunks[0])
            while held < size:
                chunk = next(self._chunks, None)
                if chunk is None:
                    raise StateMachineFailed("the snapshot ends within a section")
                chunks.append(chunk)
                held += len(chunk)
            self._held, self._at = b"".join(chunks), 0
        taken = self._held[self._at : self._at + size]
        # Cutting off the bytes that were taken would copy the rest once for each slice.
        self._at += size
        return taken


def unwrap(
    chunks: Iterator[bytes], known: frozenset[tuple[str, int]] | None = frozenset()
) -> Content:
    """Take the header off the chunks, wherever their borders are.

    Raises:
        StateMachineFailed: there is none, or it lists a section that is not `known`; None stands
            for all.
    """
    head = b""
    size = _PREAMBLE.size
    for chunk in chunks:
        head += chunk
        if size == _PREAMBLE.size and len(head) >= size:
            magic, version, length = _PREAMBLE.unpack_from(head)
            if magic != _MAGIC or version != _VERSION or length > _HEADER_LIMIT_BYTES:
                raise StateMachineFailed(
                    f"the snapshot's content is of version {version} ({magic!r}), this release"
                    f" reads version {_VERSION}"
                )
            size += length
        if size > _PREAMBLE.size and len(head) >= size:
            break
    else:
        raise StateMachineFailed("the snapshot ends before its header does")
    try:
        header = msgspec.msgpack.decode(head[_PREAMBLE.size : size], type=Header)
    except UNREADABLE as error:
        raise StateMachineFailed(f"the snapshot's header cannot be read: {error}") from error
    unknown = [section for section in header.sections if known is not None and section not in known]
    if unknown or len(set(header.sections)) < len(header.sections):
        names = ", ".join(f"{name} {version}" for name, version in header.sections)
        raise StateMachineFailed(f"the snapshot holds {names}: a later release wrote it")
    return Content(header, head[size:], chunks)
