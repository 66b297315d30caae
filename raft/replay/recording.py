"""Recordings: the results of a replay, as a file of JSON lines.

Format:

Each line is one JSON object, and its `type` says which:

    recording  the first line. format_version: 1; cluster_id; server_id; committed_index: entries
               up to it are known to be committed; key: see below
    entry      one for each entry, without gaps. index; term; checksum: the one in its record;
               error: the code, if it was refused; result: the result, or the error's facts
    state      the state after the entry `index`: `state` has `method` and `parts`. The last one of
               a hand-written state machine also has `columns_2`, which `Columns` in
               `raft/replica/check/columns.py` describes. The checksums in the `columns` of 0.12
               cannot be compared with those
    end        the last line. sha256: of all lines before it, without their line ends

`result` is left out if it is null. If JSON cannot hold it exactly, `packed` has its MessagePack in
base64 instead. Dicts and sets are in sorted order. An entry with `repeated` has no result: it
repeats a command of a session that was applied before the replay began.

If the recording is encrypted, `key` is a key note in base64, with `raft recording` as the magic.
Each further line is then an encrypted chunk in base64, numbered by its line, starting at 2.
"""

from __future__ import annotations

import atexit
import base64
import codecs
import contextlib
import hashlib
import os
import stat
from collections.abc import Iterator
from functools import partial
from typing import Annotated, Any, BinaryIO, Final

import msgspec
from attrs import frozen

from raft.codec import UNREADABLE
from raft.errors import BadConfiguration
from raft.formats.encryption import FileCipher
from raft.formats.partial_files import open_partial, publish
from raft.replay.states import StateHash
from raft.replica import Result
from raft.replica.check.columns import Columns
from raft.replica.outcomes import NOTHING
from raft.security.keys import Keyring

FORMAT_VERSION: Final = 1
MAGIC: Final = b"raft recording"
HEADER_BYTES: Final = 65536
LINE_BYTES: Final = 1 << 30
_REMEDY: Final = "copy it again, or make another one with `raft replay --record`"

_Number = Annotated[int, msgspec.Meta(ge=0)]


class _Version(msgspec.Struct):
    type: str
    format_version: int


class Header(msgspec.Struct, tag="recording", frozen=True, omit_defaults=True):
    """The first line of a recording."""

    format_version: int
    cluster_id: str
    server_id: str
    committed_index: _Number
    key: bytes = b""


class Entry(msgspec.Struct, tag="entry", omit_defaults=True):
    """The outcome of one entry."""

    index: _Number
    term: _Number
    checksum: _Number
    error: str = ""
    result: Any = None
    packed: bytes = b""
    repeated: bool = False

    @classmethod
    def of(cls, index: int, term: int, checksum: int, outcome: Result | None) -> Entry:
        """Return the recorded form of a log entry and its outcome.

        `outcome` is None if the entry repeats a command that was already applied.
        """
        if outcome is None or outcome == NOTHING:
            return cls(index, term, checksum, repeated=outcome is None)
        error, content = outcome
        with contextlib.suppress(*UNREADABLE):
            result = _decode_json(_encode_json(_unpack(content)))
            if _pack(result) == content:
                return cls(index, term, checksum, error, result)
        return cls(index, term, checksum, error, packed=content)

    @property
    def outcome(self) -> Result:
        """The outcome as the replica encodes it: an error code or "", and MessagePack bytes."""
        return self.error, self.packed or _pack(self.result)


class State(msgspec.Struct, tag="state", frozen=True, omit_defaults=True):
    """A line of a recording with the hash of the state after the entry `index`."""

    index: _Number
    state: StateHash
    columns: Columns | None = msgspec.field(default=None, name="columns_2")
    earlier_columns: Columns | None = msgspec.field(default=None, name="columns")


class _End(msgspec.Struct, tag="end", frozen=True):
    sha256: str


_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder().decode
_encode_json: Final = msgspec.json.Encoder().encode
_decode_json: Final = msgspec.json.Decoder().decode
_decode_line: Final = msgspec.json.Decoder(Entry | State | _End).decode


class RecordingWriter:
    """Writes a recording, which appears under its name only at `commit`. Always call `close`."""

    def __init__(self, path: str, header: Header, keys: Keyring) -> None:
        """Create a temporary file that only its owner can read, encrypted if `keys` encrypt.

        Raises:
            BadConfiguration: `path` already exists, or the file cannot be created.
        """
        self.path = os.path.abspath(path)
        self.is_committed = False
        with _writing(self.path):
            self._temporary, fd = open_partial(self.path)
        self._file = os.fdopen(fd, "wb")
        atexit.register(self.close)
        self._cipher = FileCipher.new(keys, MAGIC)
        key = self._cipher.note if self._cipher else b""
        line = _encode_json(msgspec.structs.replace(header, key=key))
        self._hash, self._count = hashlib.sha256(line), 1
        self._file.write(line + b"\n")

    @property
    def is_encrypted(self) -> bool:
        """Whether its lines are encrypted."""
        return self._cipher is not None

    def write(self, items: list[Entry] | list[State] | list[_End]) -> None:
        """Append lines. Raise `BadConfiguration` if the write fails."""
        lines = [_encode_json(item) for item in items]
        self._hash.update(b"".join(lines))
        if self._cipher is not None:
            numbered = enumerate(lines, self._count + 1)
            lines = [base64.b64encode(self._cipher.encrypt(*each)) for each in numbered]
        self._count += len(lines)
        with _writing(self.path):
            self._file.write(b"\n".join([*lines, b""]))

    def commit(self) -> None:
        """End the file, and make it durable under its name."""
        self.write([_End(self._hash.hexdigest())])
        with _writing(self.path):
            publish(self._file, self._temporary, self.path)
        self.is_committed = True

    def close(self) -> None:
        """Remove what was written, unless it was committed."""
        with contextlib.suppress(OSError):
            self._file.close()
        with contextlib.suppress(OSError):
            os.unlink(self._temporary)
        atexit.unregister(self.close)


@contextlib.contextmanager
def _writing(path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise BadConfiguration(
            f"{path} cannot be written: {error.strerror}; name a file in another place"
        ) from error


@frozen
class Recording:
    """A recording file that has been validated in full.

    Attributes:
        path: the file's path.
        header: its first line.
        first_index: the index of its first entry.
        last_index: the index of its last entry, or `first_index` - 1 if it has only a state.
        state_indexes: the entries after which it has a state.
    """

    path: str
    header: Header
    first_index: int
    last_index: int
    state_indexes: list[int]
    _keys: Keyring

    @classmethod
    def read(cls, path: str, keys: Keyring) -> Recording:
        """Read and validate the whole file at `path`, and return a `Recording` that describes it.

        Raises:
            BadConfiguration: the file is unreadable, damaged or not a recording, or its key is
                missing.
        """
        first = last = 0
        states: list[int] = []
        with _opened(path) as file:
            header, items = _parsed(file, path, keys)
            for item in items:
                if isinstance(item, State):
                    states.append(item.index)
                else:
                    first, last = first or item.index, item.index
        if not first:
            last = states[0] if states else 0
        return cls(path, header, first or last + 1, last, states, keys)

    def items(self) -> Iterator[Entry | State]:
        """Yield entries and states in the order of the log."""
        with _opened(self.path) as file:
            yield from _parsed(file, self.path, self._keys)[1]


@contextlib.contextmanager
def _opened(path: str) -> Iterator[BinaryIO]:
    try:
        # Without O_NONBLOCK, opening a named pipe would block.
        with open(path, "rb", opener=lambda at, how: os.open(at, how | os.O_NONBLOCK)) as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                raise BadConfiguration(f"{path} is not a regular file: copy the recording to one")
            yield file
    except OSError as error:
        raise BadConfiguration(f"{path} cannot be read: {error.strerror}") from error


def _parsed(file: BinaryIO, path: str, keys: Keyring) -> tuple[Header, Iterator[Entry | State]]:
    line = file.readline(HEADER_BYTES).removeprefix(codecs.BOM_UTF8).strip()
    try:
        found = msgspec.json.decode(line, type=_Version)
        if found.type == "recording" and found.format_version != FORMAT_VERSION:
            raise BadConfiguration(
                f"{path} is a recording of format {found.format_version}, and this release reads "
                f"format {FORMAT_VERSION}: use the release that wrote it, or record again"
            )
        header = msgspec.json.decode(line, type=Header)
        cipher = FileCipher.noted(keys, MAGIC, header.key, path) if header.key else None
    except UNREADABLE as error:
        raise BadConfiguration(
            f"{path} does not begin with the header of a recording: name a file exactly as `raft "
            "replay --record` wrote it, not compressed or converted"
        ) from error
    return header, _items(file, path, cipher, line)


def _items(
    file: BinaryIO, path: str, cipher: FileCipher | None, header: bytes
) -> Iterator[Entry | State]:
    digest, count, last_index = hashlib.sha256(header), 1, -1
    lines = enumerate(iter(partial(file.readline, LINE_BYTES), b""), 2)
    for number, stored in lines:
        if not (line := stored.strip()):
            continue
        count += 1
        try:
            if cipher is not None:
                line = cipher.decrypt(count, base64.b64decode(line, validate=True))
            item: Entry | State | _End = _decode_line(line)
        except UNREADABLE as error:
            fault = "damaged" if stored.endswith(b"\n") else "cut off"
            raise BadConfiguration(f"{path}, line {number}: it is {fault}; {_REMEDY}") from error
        if isinstance(item, _End):
            if item.sha256 != digest.hexdigest() or any(rest.strip() for _, rest in lines):
                raise BadConfiguration(f"{path} was changed after it was written; {_REMEDY}")
            return
        expected = last_index + isinstance(item, Entry)
        if last_index >= 0 and item.index != expected:
            raise BadConfiguration(
                f"{path}, line {number}: found index {item.index}, but expected {expected}; "
                f"{_REMEDY}"
            )
        digest.update(line)
        last_index = item.index
        yield item
    raise BadConfiguration(f"{path} is cut off after line {count}; {_REMEDY}")
