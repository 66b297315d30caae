r"""Snapshot files, which are written atomically and verified as they are read [RULES N1].

A snapshot is the file `snapshot-<index>-<term>.snap`. It is written under a temporary name, fsynced
and renamed, and then the directory is fsynced. It takes effect only once the log has a mark for it.

Because of the chaining, each checksum also covers all chunks before it.

Format:

The layout of `snapshot-<index>-<term>.snap` is little-endian:

    magic        8 bytes  b"RAFTSNP\n"
    version      u32      of the format
    checksum     u32      CRC-32 of magic, version and all that follows in the header
    incarnation  u64      of the data directory
    length       u32      of meta, in bytes
    meta         MessagePack: array of index, term, configuration (as in its log entry),
                 configuration index, time (microseconds), machine, machine version
    chunks       each: length u32 (not 0, up to 1 MiB), CRC-32 u32 of the chunk chained to the one
                 before, the first to the header's checksum; then the bytes
    footer       0 u32, the last chunk's CRC-32 u32, count of chunks u64, bytes in chunks u64,
                 CRC-32 u32 of the footer so far
"""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import struct
from collections.abc import Callable, Iterator
from threading import Lock

import msgspec
from attrs import define, field
from zlib_ng.zlib_ng import crc32
from zope.interface import implementer

from raft.codec import UNREADABLE
from raft.errors import BadConfiguration, InvariantViolated, RaftError, StorageDamaged, StorageFull
from raft.formats.encryption import ENCRYPTED, ChunkCipher, NotAuthentic
from raft.formats.records import BadRecord, decode_configuration, encode_configuration
from raft.interfaces import ISnapshotWriter, SnapshotMeta
from raft.storage.files import (
    MISSING,
    NO_DESCRIPTOR,
    Files,
    failure,
    keys_of,
    read_all,
    sync,
    write_all,
)
from raft.storage.remedy import REPLACE_NODE

FORMAT_VERSION = 1
MAGIC = b"RAFTSNP\n"
HEADER = struct.Struct("<8sIIQI")
CHUNK = struct.Struct("<II")
FOOTER = struct.Struct("<IIQQ")
_END_BYTES = FOOTER.size + 4 + 1
"""The size of a footer with its checksum, plus one byte to detect trailing data."""
MOST_CHUNK_BYTES = 1 << 20
MOST_META_BYTES = 1 << 24
_NAME = re.compile(r"snapshot-(\d{20})-(\d{20})\.snap")
_TEMPORARY = re.compile(_NAME.pattern + r"\.[0-9a-f]+\.tmp")
REMEDY = (
    "the node falls back to the snapshot before it if the log reaches that far; failing that, "
    f"{REPLACE_NODE}"
)


class _MetaForm(msgspec.Struct, array_like=True, frozen=True):
    index: int
    term: int
    configuration: bytes
    configuration_index: int
    time_us: int
    machine: str
    machine_version: int


_meta_decoder = msgspec.msgpack.Decoder(_MetaForm)


def encode_meta(meta: SnapshotMeta) -> bytes:
    """Encode `meta` for a snapshot's header."""
    configuration = encode_configuration(meta.configuration)
    return msgspec.msgpack.encode(
        _MetaForm(
            meta.index,
            meta.term,
            configuration,
            meta.configuration_index,
            meta.time_us,
            meta.machine,
            meta.machine_version,
        )
    )


def decode_meta(content: bytes) -> SnapshotMeta:
    """Decode snapshot metadata; raise `BadRecord` if it is malformed."""
    try:
        form = _meta_decoder.decode(content)
    except UNREADABLE as error:
        raise BadRecord(0, f"the snapshot's metadata cannot be decoded: {error}") from error
    return SnapshotMeta(
        form.index,
        form.term,
        decode_configuration(form.configuration),
        form.configuration_index,
        form.time_us,
        form.machine,
        form.machine_version,
    )


def name(index: int, term: int) -> str:
    """Return the file name of the snapshot up to `index`, of `term`."""
    return f"snapshot-{index:020}-{term:020}.snap"


def _header(form: bytes, incarnation: int, version: int) -> tuple[bytes, int]:
    versioned = MAGIC + version.to_bytes(4, "little")
    rest = struct.pack("<QI", incarnation, len(form)) + form
    checksum = crc32(rest, crc32(versioned))
    return versioned + checksum.to_bytes(4, "little") + rest, checksum


@implementer(ISnapshotWriter)
@define(eq=False)
class SnapshotWriter:
    """One snapshot file that is being written; belongs to one thread."""

    _snapshots: SnapshotFiles
    _meta: SnapshotMeta
    _path: str
    _fd: int
    _offset: int
    _checksum: int
    _cipher: ChunkCipher
    _final: str
    _count: int = 0
    _size_bytes: int = 0
    _open: bool = True
    _is_finished: bool = False

    def write(self, chunk: bytes) -> None:
        """Append snapshot data. On StorageFull or StorageFailed, the file has been deleted."""
        for start in range(0, len(chunk), MOST_CHUNK_BYTES):
            self._put_chunk(chunk[start : start + MOST_CHUNK_BYTES])

    def _put_chunk(self, plain: bytes) -> None:
        if chunk := self._cipher.encrypt(plain):
            self._checksum = crc32(chunk, self._checksum)
            self._put([CHUNK.pack(len(chunk), self._checksum), chunk])
            self._count += 1
            self._size_bytes += len(chunk)

    def finish(self) -> None:
        """Write the end of the file, unless that is done. It keeps its temporary name."""
        if self._is_finished and self._open:
            return
        self._put_chunk(b"")
        footer = FOOTER.pack(0, self._checksum, self._count, self._size_bytes)
        self._put([footer, crc32(footer).to_bytes(4, "little")])
        self._is_finished = True

    def read(self) -> Iterator[bytes]:
        """Return the chunks of the finished file. They stay readable after `commit` or `abort`."""
        try:
            return self._snapshots.open_path(self._path)[1]
        except OSError as error:
            raise failure(self._path, error, "reading a snapshot") from error

    def commit(self) -> None:
        """Make the file durable under its name: sync, rename, sync the directory."""
        self.finish()
        snapshots, meta, final = self._snapshots, self._meta, self._final
        try:
            sync(snapshots.files, self._fd)
            self._open = False
            snapshots.files.close(self._fd)
            snapshots.files.rename(self._path, os.path.join(snapshots.directory, final))
            snapshots.files.sync_directory(snapshots.directory)
        except OSError as error:
            # A file that was closed but not renamed would occupy space until the next start.
            with contextlib.suppress(OSError):
                snapshots.files.unlink(self._path)
            raise self._failed(error) from error
        snapshots.add(meta.index, final)

    def abort(self) -> None:
        """Remove what was written, unless it was committed or aborted before."""
        if self._open:
            self._open = False
            with contextlib.suppress(OSError):
                self._snapshots.files.close(self._fd)
            with contextlib.suppress(OSError):
                self._snapshots.files.unlink(self._path)

    def _put(self, buffers: list[bytes]) -> None:
        if not self._open:
            raise InvariantViolated(
                f"cannot write to the snapshot {self._path}, which was already committed or "
                "aborted; this is a bug"
            )
        try:
            self._offset += write_all(self._snapshots.files, self._fd, buffers, self._offset)
        except OSError as error:
            raise self._failed(error) from error

    def _failed(self, error: OSError) -> RaftError:
        self.abort()
        return self._snapshots.failed(self._path, error)


@define(eq=False)
class SnapshotFiles:
    """The snapshots of one data directory, by index. May be used from several threads."""

    files: Files
    directory: str
    incarnation: int
    poison: Callable[[BaseException], None]
    """Called after an I/O error other than a full disk, to fail the whole storage."""
    _names: dict[int, str] = field(factory=dict)
    _lock: Lock = field(factory=Lock)

    def load(self) -> None:
        """Scan the directory for snapshots, and delete temporary files that a crash left.

        The deletions are not fsynced. If a crash brings a file back, it is deleted again.
        """
        for filename in self.files.names(self.directory):
            matched = _NAME.fullmatch(filename)
            if matched:
                self._names[int(matched[1])] = filename
            elif _TEMPORARY.fullmatch(filename):
                self.files.unlink(os.path.join(self.directory, filename))

    def indexes(self) -> list[int]:
        """Return the indexes of the existing snapshots, newest first."""
        with self._lock:
            return sorted(self._names, reverse=True)

    def add(self, index: int, filename: str) -> None:
        """Register the committed file `filename` as the snapshot up to `index`."""
        with self._lock:
            self._names[index] = filename

    def path(self, index: int) -> str:
        """Return the path of a snapshot; raise KeyError if there is none."""
        return os.path.join(self.directory, self._names[index])

    def size_bytes(self, index: int) -> int:
        """Return the size of a snapshot's file; raise KeyError if there is none."""
        fd = self.files.open(self.path(index))
        try:
            return self.files.size(fd)
        finally:
            self.files.close(fd)

    def create(self, meta: SnapshotMeta, final: str = "") -> SnapshotWriter:
        """Begin a snapshot file under a temporary name. `final` replaces its usual final name."""
        # Two may be written at once: this node's own, and one from the leader.
        filename = f"{name(meta.index, meta.term)}.{secrets.token_hex(4)}.tmp"
        path = os.path.join(self.directory, filename)
        cipher, form = ChunkCipher.writing(keys_of(self.files), MAGIC, encode_meta(meta))
        header, checksum = _header(form, self.incarnation, FORMAT_VERSION | cipher.flag)
        try:
            fd = self.files.open(path, create=True)
        except OSError as error:
            raise self.failed(path, error) from error
        final = final or name(meta.index, meta.term)
        writer = SnapshotWriter(self, meta, path, fd, 0, checksum, cipher, final)
        writer._put([header])
        return writer

    def open(self, index: int) -> tuple[SnapshotMeta, Iterator[bytes]]:
        """Return the meta of the snapshot up to `index` and its chunks, verified one by one.

        Raises KeyError if there is none. The file stays readable to the end even if it is removed
        meanwhile.
        """
        try:
            return self.open_path(self.path(index))
        except FileNotFoundError as error:
            raise KeyError(index) from error

    def open_path(self, path: str) -> tuple[SnapshotMeta, Iterator[bytes]]:
        """Like `open`, for the file `path`."""
        fd = self.files.open(path)
        try:
            meta, offset, checksum, cipher = self._read_header(fd, path)
        except BaseException:
            self.files.close(fd)
            raise
        chunks = self._chunks(fd, path, offset, checksum, cipher)
        # Start the generator, because one that never started would not close the file.
        next(chunks)
        return meta, chunks

    def verify(self, index: int) -> SnapshotMeta:
        """Read a whole snapshot and return its meta; raise StorageDamaged if it is bad."""
        meta, chunks = self.open(index)
        for _ in chunks:
            pass
        if name(meta.index, meta.term) != self._names[index]:
            raise StorageDamaged(
                self.path(index),
                0,
                f"the file's name does not match the snapshot's index and term; {REMEDY}",
            )
        return meta

    def retain(self, oldest: int, newest: int) -> None:
        """Remove the snapshots below `oldest` and above `newest`.

        A file that a crash brings back is deleted again at the next start. A lack of descriptors
        for the fsync is ignored, because the disk itself is healthy [RULES D4].
        """
        removed = False
        for index in self.indexes():
            if not oldest <= index <= newest:
                with contextlib.suppress(FileNotFoundError):
                    self.files.unlink(self.path(index))
                with self._lock:
                    del self._names[index]
                removed = True
        if removed:
            try:
                self.files.sync_directory(self.directory)
            except OSError as error:
                if error.errno not in NO_DESCRIPTOR and not isinstance(error, MISSING):
                    raise

    def failed(self, path: str, error: OSError) -> RaftError:
        """Return the error to raise. If the disk itself has failed, also fail the storage."""
        converted = failure(path, error, "writing a snapshot")
        if not isinstance(converted, StorageFull) and not isinstance(error, MISSING):
            self.poison(converted)
        return converted

    def _read_header(self, fd: int, path: str) -> tuple[SnapshotMeta, int, int, ChunkCipher]:
        content = read_all(self.files, fd, HEADER.size, 0)
        if len(content) < HEADER.size:
            raise StorageDamaged(path, 0, f"the snapshot is cut short; {REMEDY}")
        magic, version, checksum, owner, length = HEADER.unpack(content)
        form = read_all(self.files, fd, min(length, MOST_META_BYTES), HEADER.size)
        if magic != MAGIC or crc32(form, crc32(content[16:], crc32(content[:12]))) != checksum:
            raise StorageDamaged(path, 0, f"the snapshot's header is damaged; {REMEDY}")
        if version & ~ENCRYPTED > FORMAT_VERSION:
            raise BadConfiguration(
                f"{path} has snapshot format {version}, but this release supports only up to "
                f"{FORMAT_VERSION}: start the node with the newer version that wrote it"
            )
        if self.incarnation and owner and owner != self.incarnation:
            raise StorageDamaged(
                path, 16, f"the snapshot belongs to another data directory ({owner:016x}); {REMEDY}"
            )
        try:
            cipher, form = ChunkCipher.reading(keys_of(self.files), MAGIC, version, form, path)
            return decode_meta(form), HEADER.size + length, checksum, cipher
        except (BadRecord, NotAuthentic) as error:
            raise StorageDamaged(path, HEADER.size, f"{error}; {REMEDY}") from error

    def _chunks(
        self, fd: int, path: str, offset: int, checksum: int, cipher: ChunkCipher
    ) -> Iterator[bytes]:
        most_bytes = MOST_CHUNK_BYTES + cipher.added_bytes
        count = size_bytes = 0
        try:
            yield b""
            while True:
                head = read_all(self.files, fd, CHUNK.size, offset)
                if len(head) < CHUNK.size:
                    raise StorageDamaged(path, offset, f"the snapshot is cut short; {REMEDY}")
                length, expected = CHUNK.unpack(head)
                if not length:
                    break
                chunk = read_all(self.files, fd, min(length, most_bytes), offset + CHUNK.size)
                checksum = crc32(chunk, checksum)
                if checksum != expected or len(chunk) != length:
                    raise StorageDamaged(path, offset, f"the chunk here is damaged; {REMEDY}")
                if plain := cipher.decrypt(chunk):
                    yield plain
                offset += CHUNK.size + length
                count += 1
                size_bytes += length
            footer = FOOTER.pack(0, checksum, count, size_bytes)
            whole = footer + crc32(footer).to_bytes(4, "little")
            if read_all(self.files, fd, _END_BYTES, offset) != whole or not cipher.is_whole:
                raise StorageDamaged(path, offset, f"the snapshot's end is damaged; {REMEDY}")
        except NotAuthentic as error:
            raise StorageDamaged(path, offset, f"{error}; {REMEDY}") from error
        finally:
            self.files.close(fd)
