"""The notes that a hand-written state machine on disk has after a restore keep their meaning."""

import pytest

from raft.errors import StateMachineFailed
from raft.replica import Replica
from tests.replica.shelf import Disk, Shelf

LIVE, ENDED = b"live session 001", b"ended session 02"
NOTES = {
    b"0": bytes.fromhex("9b01070100c403929090000000c40094ced693a400cd2710cd0400ce0010000000"),
    b"g": b"\x93\x07\xc4\x08restore1\x01",
    b"s" + LIVE: b"\x95\x02\x00\x03\x03\xc4\x08restore1",
    b"s" + ENDED: b"\x94\x01\x00\x00\x00",
    b"r" + LIVE + (2).to_bytes(8): b"\x92\xa0\xc4\x01\x02",
    b"r" + LIVE + (3).to_bytes(8): b"\x92\xa0\xc4\x01\x03",
    b"r" + ENDED + (1).to_bytes(8): b"\x92\xa0\xc4\x01\x01",
    b"t\0\xff0": b"\xff\0first",
}


def sessions(notes):
    replica = Replica(Shelf(Disk(notes=notes)))
    replica.open()
    return {each.id: list(each.results) for each in replica.sessions}


def test_only_the_sessions_of_the_generation_are_loaded():
    assert sessions(NOTES) == {LIVE: [3]}


@pytest.mark.parametrize(
    "written",
    [{b"g": b"\x93\x06\xc4\x08restore1\x01"}, {b"s" + LIVE: b"\x94\x02\x00\x03\x03"}],
    ids=["a later entry", "the same entry"],
)
def test_all_are_loaded_once_an_earlier_release_has_committed(written):
    assert sessions(NOTES | written) == {ENDED: [1], LIVE: [3]}


def test_the_count_of_the_notes_is_checked_only_at_its_index():
    assert sessions(NOTES | {b"n": b"\x92\x07\x02"}) == {LIVE: [3]}
    assert sessions(NOTES | {b"n": b"\x92\x06\x03"}) == {LIVE: [3]}
    with pytest.raises(StateMachineFailed, match="fewer notes than were committed"):
        sessions(NOTES | {b"n": b"\x92\x07\x03"})


def test_a_note_whose_value_is_none_counts_as_removed():
    assert sessions(NOTES | {b"r" + LIVE + (3).to_bytes(8): None}) == {LIVE: []}
