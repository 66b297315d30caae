r"""Backup files: a cluster's state at one index, with a checksum over all of it.

A backup is written under a temporary name, fsynced and renamed, and then its directory is fsynced.
So it is always complete under its final name. Everything here blocks.

Format:

The layout is little-endian:

    magic     8 bytes  b"RAFTBAK\n"
    version   u32      of the format
    checksum  u32      CRC-32 of magic, version and all that follows in the header
    length    u32      of meta, in bytes
    meta      MessagePack map: see below
    chunks    each: length u32 (not 0), CRC-32 u32 of the chunk chained to the one before, the
              first to the header's checksum; then the bytes
    footer    0 u32, the last chunk's CRC-32 u32, count of chunks u64, bytes in chunks u64,
              SHA-256 of meta and of all bytes in chunks (32 bytes), CRC-32 u32 of the footer so far

The bytes in the chunks are a snapshot's content (see `raft.replica.snapshot_format`).

Meta has these keys; a reader ignores others:

    cluster_id       of the cluster
    index, term      of the last applied entry
    time_us          the cluster's time there, in microseconds
    machine          the state machine's name
    machine_version  its version
    server_id        the node that provided the backup
    taken_at         by that node's clock, in seconds since 1970
    cluster          the cluster's name; missing if it is not known
    encrypts         true if that node encrypted its own files; otherwise missing
    fault            why its snapshot has failed the node's check; otherwise missing
"""

from __future__ import annotations

import atexit
import contextlib
import hashlib
import os
import stat
import struct
from collections.abc import Iterator
from typing import Annotated, BinaryIO, Final

import msgspec
from attrs import define, field, frozen
from zlib_ng.zlib_ng import crc32

from raft.errors import BadBackup
from raft.formats.encryption import ENCRYPTED, ChunkCipher, NotAuthentic
from raft.formats.partial_files import open_partial, publish
from raft.security.keys import NO_KEYS, Keyring

FORMAT_VERSION: Final = 1
MAGIC: Final = b"RAFTBAK\n"
HEADER: Final = struct.Struct("<8sIII")
CHUNK: Final = struct.Struct("<II")
FOOTER: Final = struct.Struct("<IIQQ32s")
MOST_META_BYTES: Final = 65536
MOST_CHUNK_BYTES: Final = 1 << 20

_Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class BackupMeta(msgspec.Struct, frozen=True):
    """The metadata in the header of a backup.

    Attributes:
        cluster_id: the id of the cluster that it was taken from; empty if there was none.
        index: the last entry that the state has applied.
        term: the term of that entry.
        time_us: the cluster's time as of that entry, in microseconds.
        machine: the state machine's name; empty if it has none.
        machine_version: the state machine's version.
        server_id: the id of the node that provided the backup.
        taken_at: when it was taken, by that node's wall clock, in seconds since 1970.
        cluster: the name of the cluster; empty if it is not known.
        encrypts: whether the node that provided the backup encrypted its own files.
        fault: why the backup lacks data, if its snapshot has failed the node's check; or empty.
    """

    cluster_id: str
    index: _Number
    term: _Number
    time_us: _Number
    machine: str
    machine_version: _Number
    server_id: str = ""
    taken_at: _Number = 0
    cluster: str = ""
    encrypts: bool = False
    fault: str = ""


_decode_meta = msgspec.msgpack.Decoder(BackupMeta).decode


def encode_meta(meta: BackupMeta) -> bytes:
    """Encode `meta` for a backup's header."""
    fields = msgspec.structs.asdict(meta)
    for optional in "cluster", "encrypts", "fault":
        if not fields[optional]:
            del fields[optional]
    return msgspec.msgpack.encode(fields)


def decode_meta(content: bytes) -> BackupMeta:
    """Decode the metadata of a backup.

    Raises:
        BadBackup: `content` is malformed.
    """
    try:
        return _decode_meta(content)
    except (msgspec.MsgspecError, ValueError, OverflowError, RecursionError) as error:
        raise BadBackup(f"its metadata cannot be read: {error}") from error


@frozen
class Backup:
    """A backup file that was read to its end and found intact.

    Attributes:
        path: the file's path.
        meta: the metadata in its header.
        size_bytes: the size of the content.
        digest: SHA-256 of meta and content.
        key_id: the id of the key that encrypts it; empty if it is not encrypted.
        warning: why a backup that was just taken may lack data, or "". The file does not store it.
    """

    path: str
    meta: BackupMeta
    size_bytes: int
    digest: bytes
    key_id: str = ""
    warning: str = ""


@frozen
class Stream:
    """An open pipe in place of a backup's path. It is used once, and its owner closes it."""

    name: str
    file: BinaryIO


@define(eq=False)
class BackupWriter:
    """One backup file that is being written; `open`, any number of `write`, then `commit`.

    Attributes:
        path: the file's final path.
        size_bytes: the size of the content written so far.
        digest: SHA-256 of meta and content, once committed.
    """

    path: str
    _temporary: str
    """Empty for a `Stream`, whose reader recognises an unfinished backup by the missing footer."""
    _file: BinaryIO
    _checksum: int
    _hash: hashlib._Hash = field(repr=False)
    size_bytes: int = 0
    digest: bytes = b""
    _count: int = 0
    _cipher: ChunkCipher = field(factory=ChunkCipher)

    @classmethod
    def open(cls, path: str | Stream, meta_bytes: bytes, keys: Keyring = NO_KEYS) -> BackupWriter:
        """Create a private temporary file beside `path`, encrypted if `keys` say so.

        Raises:
            BadConfiguration: `path` already exists.
            OSError: the file cannot be created.
        """
        if isinstance(path, Stream):
            temporary, file, path = "", path.file, path.name
        else:
            path = os.path.abspath(path)
            temporary, fd = open_partial(path)
            file = os.fdopen(fd, "wb")
        cipher, stored = ChunkCipher.writing(keys, MAGIC, meta_bytes)
        versioned = MAGIC + (FORMAT_VERSION | cipher.flag).to_bytes(4, "little")
        rest = len(stored).to_bytes(4, "little") + stored
        checksum = crc32(rest, crc32(versioned))
        writer = cls(path, temporary, file, checksum, hashlib.sha256(meta_bytes))
        writer._cipher = cipher
        # If the program ends before the backup does, nothing else would remove the file.
        atexit.register(writer.abort)
        try:
            with _naming(path):
                file.write(versioned + checksum.to_bytes(4, "little") + rest)
        except BaseException:
            writer.abort()
            raise
        return writer

    def write(self, content: bytes) -> None:
        """Append `content` to the temporary file, in checksummed and possibly encrypted chunks."""
        for start in range(0, len(content), MOST_CHUNK_BYTES):
            self._put_chunk(content[start : start + MOST_CHUNK_BYTES])

    def _put_chunk(self, plain: bytes) -> None:
        if chunk := self._cipher.encrypt(plain):
            self._checksum = crc32(chunk, self._checksum)
            with _naming(self.path):
                self._file.write(CHUNK.pack(len(chunk), self._checksum))
                self._file.write(chunk)
            self._hash.update(plain)
            self._count += 1
            self.size_bytes += len(plain)

    def commit(self) -> None:
        """Write the footer, and make the file durable under its final name.

        Raises:
            BadConfiguration: a file with the final name has appeared meanwhile.
            OSError: it cannot be written.
        """
        self.digest = self._hash.digest()
        self._put_chunk(b"")
        footer = _footer(self._checksum, self._count, self.size_bytes, self.digest, self._cipher)
        with _naming(self.path):
            self._file.write(footer)
            if self._temporary:
                publish(self._file, self._temporary, self.path)
            else:
                self._file.flush()
        atexit.unregister(self.abort)

    def abort(self) -> None:
        """Remove what was written, unless it was committed."""
        atexit.unregister(self.abort)
        if not self._temporary:
            return
        with contextlib.suppress(OSError):
            self._file.close()
        with contextlib.suppress(OSError):
            os.unlink(self._temporary)


def _footer(checksum: int, count: int, size_bytes: int, digest: bytes, by: ChunkCipher) -> bytes:
    # The digest of the plaintext would let a thief confirm a guess at the encrypted content.
    stored_digest = b"" if by.cipher else digest
    footer = FOOTER.pack(0, checksum, count, size_bytes + count * by.added_bytes, stored_digest)
    return footer + crc32(footer).to_bytes(4, "little")


@define(eq=False)
class BackupReader:
    """A backup file that is being read: `meta` at once, then the content, verified as it is read.

    Use it in a `with` block.
    """

    path: str
    meta: BackupMeta
    meta_bytes: bytes
    size_bytes: int = 0
    digest: bytes = b""
    _file: BinaryIO = field(kw_only=True)
    _is_own: bool = field(kw_only=True)
    _offset: int = field(kw_only=True)
    _checksum: int = field(kw_only=True)
    _cipher: ChunkCipher = field(kw_only=True, factory=ChunkCipher)

    @classmethod
    def open(cls, path: str | Stream, keys: Keyring = NO_KEYS) -> BackupReader:
        """Open the file and read its metadata.

        Raises:
            BadBackup: the file is not a backup, is damaged, or has a newer format.
            BadConfiguration: it is encrypted with a key that is not among `keys`.
            OSError: it cannot be read.
        """
        is_own = not isinstance(path, Stream)
        path, file = (
            (path.name, path.file) if isinstance(path, Stream) else (path, _open_regular(path))
        )
        try:
            head = file.read(HEADER.size)
            if len(head) < HEADER.size or head[:8] != MAGIC:
                raise BadBackup(f"{path} is not a backup: it has no backup header")
            _, version, checksum, length = HEADER.unpack(head)
            if version & ~ENCRYPTED > FORMAT_VERSION:
                raise BadBackup(
                    f"{path} has backup format {version}, but this release supports only up to "
                    f"{FORMAT_VERSION}: use the newer version that wrote it"
                )
            meta_bytes = file.read(min(length, MOST_META_BYTES))
            if crc32(meta_bytes, crc32(head[16:], crc32(head[:12]))) != checksum:
                raise _damaged(path, 0, "its header is damaged")
            offset = HEADER.size + len(meta_bytes)
            with _authentic(path, 0):
                cipher, meta_bytes = ChunkCipher.reading(keys, MAGIC, version, meta_bytes, path)
            meta = decode_meta(meta_bytes)
            return cls(
                path,
                meta,
                meta_bytes,
                file=file,
                is_own=is_own,
                offset=offset,
                checksum=checksum,
                cipher=cipher,
            )
        except BaseException:
            if is_own:
                file.close()
            raise

    @property
    def key_id(self) -> str:
        """The id of the key that encrypts the file; empty if it is not encrypted."""
        return self._cipher.cipher.key_id if self._cipher.cipher else ""

    def __enter__(self) -> BackupReader:
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_own:
            self._file.close()

    def description(self) -> Backup:
        """Return the description of the backup, once all its chunks have been read."""
        return Backup(self.path, self.meta, self.size_bytes, self.digest, self.key_id)

    def chunks(self) -> Iterator[bytes]:
        """Yield the content; `size_bytes` and `digest` are known after the last chunk.

        Raises:
            BadBackup: the next chunk is damaged. The message names the file and the offset.
        """
        file, checksum, count = self._file, self._checksum, 0
        digest = hashlib.sha256(self.meta_bytes)
        while True:
            offset = self._offset
            head = file.read(CHUNK.size)
            if len(head) < CHUNK.size:
                raise _damaged(self.path, offset, "it is cut short")
            length, expected = CHUNK.unpack(head)
            if not length:
                break
            chunk = file.read(min(length, MOST_CHUNK_BYTES + self._cipher.added_bytes))
            checksum = crc32(chunk, checksum)
            if checksum != expected or len(chunk) != length:
                raise _damaged(self.path, offset, "the chunk here is damaged or cut short")
            self._offset += CHUNK.size + length
            with _authentic(self.path, offset):
                chunk = self._cipher.decrypt(chunk)
            digest.update(chunk)
            count += 1
            self.size_bytes += len(chunk)
            if chunk:
                yield chunk
        self.digest = digest.digest()
        whole = _footer(checksum, count, self.size_bytes, self.digest, self._cipher)
        if head + file.read(len(whole)) != whole or not self._cipher.is_whole:
            raise _damaged(
                self.path,
                offset,
                "its footer is damaged, chunks are missing, or extra bytes follow the footer",
            )


def chunks(reader: BackupReader, size_bytes: int) -> Iterator[bytes]:
    """Yield the content in chunks of at most `size_bytes`; raise as `BackupReader.chunks`."""
    for chunk in reader.chunks():
        for start in range(0, len(chunk), size_bytes):
            yield chunk[start : start + size_bytes]


def verify(path: str | Stream, keys: Keyring = NO_KEYS) -> Backup:
    """Read and verify a whole backup file, and return its description.

    Raises:
        BadBackup: the file is not a backup, or is damaged.
        OSError: it cannot be read.
    """
    with BackupReader.open(path, keys) as reader:
        for _ in reader.chunks():
            pass
        return reader.description()


@contextlib.contextmanager
def _naming(path: str) -> Iterator[None]:
    """Add `path` to any OSError that the block raises."""
    try:
        yield
    except OSError as error:
        raise OSError(error.errno, error.strerror, path) from error


@contextlib.contextmanager
def _authentic(path: str, offset: int) -> Iterator[None]:
    try:
        yield
    except NotAuthentic as error:
        raise _damaged(path, offset, str(error)) from error


def _open_regular(path: str) -> BinaryIO:
    """Open a regular file. Other kinds may never end, or may be readable only once."""
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise BadBackup(f"{path} is not a regular file: copy the backup to one first")
    return os.fdopen(fd, "rb")


def _damaged(path: str, offset: int, what: str) -> BadBackup:
    return BadBackup(f"{path}, offset {offset}: {what}; take another backup, or use an older one")
