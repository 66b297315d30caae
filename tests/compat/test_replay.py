"""The data of earlier releases replays, and recordings of format 1 stay readable."""

from __future__ import annotations

import lzma
import tarfile
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raft.formats.records import Kind
from raft.interfaces import IStateMachine
from raft.machines.coordination import CoordinationMachine
from raft.replica import schemas
from raft.security.keys import NO_KEYS
from raft.tools.replay.recording import Recording
from tests.replay.data import Raw, encoded, listing, replay, write_directory
from tests.replay.machines import Till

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
    till = IStateMachine(Till())
    schema = Raw(Kind.SCHEMA, schemas.switch_payload(till, till.compatible_schema))
    commands = {
        "Till": [schema, ["sell", {"item": "pen", "price": 5}], ["refund", {"item": "ink"}]],
        "Tally": [["add", "a", 1], ["echo", {"b": b"\xff"}], ["what"]],
    }
    return write_directory(home / machine, encoded(commands[machine]))


def coordination_log() -> Any:
    return msgspec.msgpack.decode(lzma.decompress((HERE / "coordination-f571513.xz").read_bytes()))


@pytest.mark.parametrize("machine", ANSWERS)
def test_a_directory_of_the_first_release_replays(tmp_path: Path, machine: str) -> None:
    data, (query, answer) = data_of(machine, tmp_path), ANSWERS[machine]
    before = listing(data)
    ran = replay(data, machine, "--query", query, "--json")
    assert (ran.code, ran.facts["answer"]) == (0, {"result": answer})
    assert ran.facts["compared_snapshots"]
    assert listing(data) == before


def test_a_log_of_the_second_release_replays_to_its_digest(tmp_path: Path) -> None:
    ran = replay(data_of("coordination", tmp_path), "coordination", "--json")
    assert (ran.code, ran.facts["digest"]) == (0, coordination_log()["digest"])


@pytest.mark.parametrize("machine", ["kv", "sqlite", "coordination", "Till", "Tally"])
def test_a_recording_of_format_1_has_the_same_results_and_states(
    tmp_path: Path, machine: str
) -> None:
    recording = HERE / "recordings-1" / f"{machine.lower()}.jsonl"
    ran = replay(data_of(machine, tmp_path), machine, "--compare", recording, "--json")
    assert (ran.code, ran.facts["notes"]) == (0, [])
    assert ran.facts["compared"] == [1, Recording.read(str(recording), NO_KEYS).last_index]
    assert ran.facts["compared_states"] > 1
