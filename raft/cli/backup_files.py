"""Where a backup of the command line goes to or comes from, and the check of its content."""

from __future__ import annotations

import errno
import os
import select
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO

import click
from attrs import frozen

from raft import add_ons
from raft.cli.standard_streams import is_same_file
from raft.errors import BadBackup, StateMachineFailed
from raft.formats.backup_file import Backup, BackupReader, Stream
from raft.runtime.scratch import make_scratch, remove_scratch
from raft.security.keys import Keyring


@contextmanager
def opened_stream(file: str, is_output: bool) -> Iterator[Stream | None]:
    """Yield the stream that `file` names, or None for a regular file or one that does not exist.

    Raises:
        click.UsageError: it is a terminal.
    """
    standard = sys.stdout if is_output else sys.stdin
    name = "standard output" if is_output else "standard input"
    if standard is None and file == "-":
        raise click.UsageError(f"{name} is closed; name a file")
    if file == "-" or (is_same_file(file, standard) and (is_output or not os.path.isfile(file))):
        yield _stream(name, standard.buffer, is_output)
    elif _is_pipe(file):
        # This waits for the other end of a FIFO.
        with open(file, "wb" if is_output else "rb") as opened:
            yield _stream(file, opened, is_output)
    else:
        yield None


def _is_pipe(file: str) -> bool:
    with suppress(OSError):
        return stat.S_ISFIFO(mode := os.stat(file).st_mode) or stat.S_ISCHR(mode)
    return False


def _stream(name: str, file: BinaryIO, is_output: bool) -> Stream:
    if file.isatty():
        raise click.UsageError(
            f"{name} is a terminal, and a backup is binary; use a pipe or a file"
        )
    opened: Any = _Unbuffered(getattr(file, "raw", file)) if is_output else file
    return Stream(name, opened)


@frozen
class _Unbuffered:
    """An output that keeps nothing back, which could block or fail when the process exits."""

    raw: Any

    def write(self, content: bytes) -> None:
        rest = memoryview(content)
        while rest:
            if (count := self.raw.write(rest)) is None:
                select.select([], [self.raw], [])
            else:
                rest = rest[count:]

    def flush(self) -> None:
        """Make the output durable if it is redirected to a file."""
        try:
            descriptor = self.raw.fileno()
        except (OSError, ValueError):
            return
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.fsync(descriptor)


@frozen
class _Copying:
    """An input that copies what is read from it."""

    source: BinaryIO
    copy: BinaryIO

    def read(self, size_bytes: int) -> bytes:
        content = self.source.read(size_bytes)
        self.copy.write(content)
        return content


@contextmanager
def copying(stream: Stream) -> Iterator[tuple[Stream, BinaryIO]]:
    """Yield `stream` so that what is read from it goes into a temporary file, and that file."""
    with scratch() as directory, (directory / "backup").open("wb") as copy:
        source: Any = _Copying(stream.file, copy)
        yield Stream(stream.name, source), copy


@contextmanager
def scratch() -> Iterator[Path]:
    """Yield a temporary directory, and explain the error if its disk is full."""
    path = make_scratch("raft-backup-")
    try:
        yield Path(path)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise click.ClickException(
            f"{os.path.dirname(path)} has no space for a temporary copy; set TMPDIR to a larger "
            "directory"
        ) from error
    finally:
        remove_scratch(path)


def verify_content(source: str | Stream, keys: Keyring) -> Backup:
    """Verify the checksums of a backup, and the pages of a SQLite database in it.

    Raises:
        BadBackup: either is damaged.
    """
    from raft.replica.backups import machine_chunks

    with BackupReader.open(source, keys) as reader:
        content = reader.chunks()
        if reader.meta.machine == "sqlite":
            try:
                database = machine_chunks(content)
            except StateMachineFailed as error:
                raise BadBackup(f"{reader.path}: {': '.join(error.args)}") from error
            add_ons.load(add_ons.CHECK_DATABASE_BACKUP)(database, bool(reader.key_id))
        for _ in content:
            pass
        return reader.description()
