"""Data directories of released versions."""

from __future__ import annotations

import lzma
import tarfile
from pathlib import Path
from typing import Any

import msgspec

from raft.coordination.machine import CoordinationMachine
from tests.replay.data import encoded, write_directory

HERE = Path(__file__).parent

ANSWERS = {
    "kv": ('["get", "numbers"]', list(range(40))),
    "sqlite": ('["query", "SELECT a FROM t WHERE id = 2"]', {"columns": ["a"], "rows": [[2]]}),
}


def data_of(machine: str, home: Path) -> Path:
    """Return the directory of which `recordings-1/MACHINE.jsonl` was made."""
    if machine in ANSWERS:
        with tarfile.open(HERE / "data.tar.gz") as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)
            archive.extractall(home)
        return home / machine
    if machine == "coordination":
        log = [record for record, _ in coordination_log()["entries"]]
        return write_directory(home / machine, log, CoordinationMachine(), [len(log) // 2])
    commands = [["add", "a", 1], ["echo", {"b": b"\xff"}], ["what"]]
    return write_directory(home / machine, encoded(commands))


def coordination_log() -> Any:
    return msgspec.msgpack.decode(lzma.decompress((HERE / "coordination-f571513.xz").read_bytes()))
