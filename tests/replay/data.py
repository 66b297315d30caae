"""Data directories with given entries, and `raft replay` run on them in this process."""

from __future__ import annotations

import io
import json
from collections.abc import Iterable
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any

from attrs import frozen

from raft.cli import main
from raft.codec import PLAIN
from raft.core.configuration import Configuration, Member
from raft.core.outputs import HardState
from raft.formats import records
from raft.formats.records import Kind
from raft.replica import Replica
from raft.security.keys import NO_KEYS, Keyring
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.files import RealFiles
from raft.storage.snapshots import SnapshotFiles
from raft.storage.wal.recovery import LogRecovery
from raft.storage.wal.writer import MarkSave

MACHINES = "tests.replay.machines"
MEMBERS = records.encode_configuration(Configuration(tuple(map(Member, "abc"))))


@frozen
class Raw:
    """An entry that is no plain command."""

    kind: Kind
    payload: bytes
    begins_term: bool = False


def encoded(commands: Iterable[Any], seed: bytes = b"s" * 16) -> list[bytes]:
    """Return the records of a log; its commands begin at entry 3."""
    found, term = [], 1
    head = [Raw(Kind.CONFIGURATION, MEMBERS), Raw(Kind.NO_OP, seed)]
    for index, each in enumerate([*head, *commands], 1):
        entry = each if isinstance(each, Raw) else Raw(Kind.COMMAND, PLAIN.encode(each))
        term += entry.begins_term
        found.append(records.encode(index, term, index * 1000, entry.kind, entry.payload))
    return found


def write_directory(
    path: Path,
    log: list[bytes],
    machine: Any = None,
    snapshots: Iterable[int] = (),
    cut: int = 0,
    keys: Keyring = NO_KEYS,
    cluster_id: str = "cluster",
    server_id: str = "a",
) -> Path:
    """Write `log`, and the `snapshots` of `machine`; one at `cut` replaces the log before it."""
    files = RealFiles(keys)
    directory = DataDirectory.open(str(path), server_id, cluster_id, files)
    owner = int(directory.identity.incarnation, 16)
    writer = LogRecovery(files, str(path), 1 << 16, owner).run()
    stored = SnapshotFiles(files, str(path), owner, lambda _: None)
    replica = Replica(machine) if machine is not None else None
    done = 0
    for index in sorted({*snapshots, cut, len(log)} - {0}):
        for start in range(done, index, 100):
            end = min(start + 100, index)
            content = b"".join(log[start:end])
            if index != cut:
                writer.write([(1, HardState(9), None, start + 1, end + 1, content)])
            offset = 0
            while replica is not None and offset < len(content):
                offset = replica.apply(content, offset).offset
        done = index
        if replica is not None and index in {*snapshots, cut}:
            meta, chunks = replica.snapshot()
            snapshot = stored.create(meta)
            for chunk in chunks:
                snapshot.write(chunk)
            snapshot.commit()
            writer.write([(1, HardState(9), None, 0, 0, b"")] if index == cut else [])
            writer.write_mark(MarkSave(1, index, meta.term, index != cut, 1))
    writer.seal()
    writer.close()
    directory.release()
    return path


@frozen
class Ran:
    code: int
    out: str
    err: str

    @property
    def facts(self) -> Any:
        return json.loads(self.out)


def typed(*words: object) -> Ran:
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        code = main.run([str(each) for each in words])
    return Ran(code, out.getvalue(), err.getvalue())


def replay(directory: Path, machine: str, *words: object) -> Ran:
    """Replay with a built-in machine, or with a class of `tests.replay.machines`."""
    name = machine if machine.islower() or ":" in machine else f"{MACHINES}:{machine}"
    return typed("replay", directory, "--machine", name, *words)


def listing(directory: Path) -> dict[Path, tuple[object, ...]]:
    """Return all that a write could change in a directory."""
    return {
        path: (path.is_file() and path.read_bytes(), status.st_mtime_ns, status.st_ctime_ns)
        for path in [directory, *directory.rglob("*")]
        for status in [path.stat()]
    }
