"""The data of earlier releases replays, and recordings of format 1 stay readable."""

from __future__ import annotations

from pathlib import Path

import pytest

from raft.replay.recording import Recording
from raft.security.keys import NO_KEYS
from tests.compat.stored_data import ANSWERS, HERE, coordination_log, data_of
from tests.replay.data import listing, replay


@pytest.mark.parametrize("machine", ANSWERS)
def test_a_directory_of_the_first_release_replays(tmp_path: Path, machine: str) -> None:
    data, (query, answer) = data_of(machine, tmp_path), ANSWERS[machine]
    before = listing(data)
    ran = replay(data, machine, "--query", query, "--json")
    assert (ran.code, ran.facts["answer"]) == (0, {"result": answer})
    assert ran.facts["compared_snapshots"]
    assert listing(data) == before


@pytest.mark.slow
def test_a_log_of_the_second_release_replays_to_its_digest(tmp_path: Path) -> None:
    ran = replay(data_of("coordination", tmp_path), "coordination", "--json")
    assert (ran.code, ran.facts["digest"]) == (0, coordination_log()["digest"])


@pytest.mark.parametrize("machine", ["kv", "sqlite", "coordination", "Tally"])
def test_a_recording_of_format_1_has_the_same_results_and_states(
    tmp_path: Path, machine: str
) -> None:
    recording = HERE / "recordings-1" / f"{machine.lower()}.jsonl"
    ran = replay(data_of(machine, tmp_path), machine, "--compare", recording, "--json")
    assert (ran.code, ran.facts["notes"]) == (0, [])
    assert ran.facts["compared"] == [1, Recording.read(str(recording), NO_KEYS).last_index]
    assert ran.facts["compared_states"] > 1
