"""Converts and restores the cases that `build.py` describes."""

from __future__ import annotations

import lzma
import sys
from functools import cache
from pathlib import Path
from types import ModuleType, SimpleNamespace
from unittest.mock import patch

import msgspec

from raft.formats.backup_file import BackupReader
from raft.objects import Durable
from raft.objects.durable.machine import without_fields
from raft.objects.earlier import directories
from raft.replica import Replica
from raft.replica.backups import machine_chunks
from raft.security.keys import NO_KEYS
from raft.storage.repair.inspection import stopped_log
from raft.storage.snapshots import decode_meta

FILE = Path(__file__).with_name("cases.xz")
DATE_OF_SWITCH = SimpleNamespace(time_ns=lambda: 1_800_000_000 * 10**9)
SEED_OF_SWITCH = SimpleNamespace(token_bytes=bytes)


@cache
def stored_cases():
    return msgspec.msgpack.decode(lzma.decompress(FILE.read_bytes()))


def class_of(case):
    module = sys.modules[name] = ModuleType(name := f"former{len(sys.modules)}")
    exec(compile(case["source"], name, "exec", dont_inherit=True), vars(module))
    return getattr(module, case["class"])


def unpacked(case, home):
    """Write the files of a case, and return the paths of its directory and its backup."""
    (home / "n1").mkdir(0o700)
    for name, content in case["directory"].items():
        (home / "n1" / name).write_bytes(content)
    (home / "backup").write_bytes(case["backup"])
    return str(home / "n1"), str(home / "backup")


def without_class():
    return Replica(without_fields(Durable, sys.maxsize))


def state_of(meta, chunks):
    """Return a snapshot as this release writes it, without the digest of the log before it."""
    replica = without_class()
    replica.restore(meta, chunks)
    return (
        (replica.last_applied, replica.last_time_us, replica.configuration, replica.recovery),
        b"".join(replica.machine.snapshot()),
        b"".join(replica.sessions.view()),
        replica.skips.done,
    )


def check_directory(case, home):
    path, _ = unpacked(case, home)
    with patch.multiple(directories, time=DATE_OF_SWITCH, secrets=SEED_OF_SWITCH):
        converted = directories.replay([path], class_of(case), NO_KEYS)
    # The digest covers the result and the writes of each command.
    assert converted.unverified_count == 0
    directories.install(converted)
    if case["switched"] is None:
        return
    meta, content = case["switched"]
    with stopped_log(path) as log:
        found = state_of(*log.snapshots.open(log.summary.last_index))
    assert found == state_of(decode_meta(meta), [content])


def check_backup(case, home):
    if case["restored"] is None:
        return
    _, path = unpacked(case, home)
    with BackupReader.open(path) as reader:
        has_format_1 = reader.meta.machine_version < 2
    if has_format_1:
        with patch.multiple(directories, time=DATE_OF_SWITCH, secrets=SEED_OF_SWITCH):
            directories.convert_backup(path, path := f"{path}.new", class_of(case), NO_KEYS)
    found, expected = (Replica(class_of(case)()).machine for _ in range(2))
    with BackupReader.open(path) as reader:
        for _ in found.restoring_backup(machine_chunks(reader.chunks())):
            pass
    expected.restore(iter([case["restored"]]))
    assert b"".join(found.snapshot()) == b"".join(expected.snapshot())
