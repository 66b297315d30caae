"""The expression for a lone box gives what the parser gives, or nothing."""

from __future__ import annotations

import pytest

from raft.core.messages import AppendEntries, AppendEntriesResult, Entries
from raft.transport import wire
from raft.transport.boxes import BoxParser
from raft.transport.peer.fast_path import lone_message

MESSAGES = [
    (AppendEntries(3, 1234567890, 2, Entries(1234567891), 17, 10**17), b"\0\0records\n"),
    (AppendEntries(1, 0, 0, Entries(1), 0, 1), b""),
    (AppendEntriesResult(3, True, 41, 1234567890, 42, promise_seconds=0.3), b""),
]


def parsed(octets):
    boxes, parser = [], BoxParser()
    parser.feed(octets, boxes.append)
    assert parser.is_between_boxes
    return [wire.decode(box)[:2] for box in boxes]


@pytest.mark.parametrize("sent", MESSAGES)
def test_only_one_whole_box_is_taken(sent):
    box = wire.encode(*sent)
    assert lone_message(box) == sent
    for other in (box + box, box + b"\0\0", *(box[:end] for end in range(len(box)))):
        assert lone_message(other) is None


@pytest.mark.parametrize("sent", MESSAGES)
def test_no_changed_byte_is_read_otherwise_than_by_the_parser(sent):
    box = wire.encode(*sent)
    for at in range(len(box)):
        for byte in (b"", *(bytes([each]) for each in range(256))):
            for changed in (box[:at] + byte + box[at + 1 :], box[:at] + byte + box[at:]):
                if (lone := lone_message(changed)) is not None:
                    assert parsed(changed) == [lone]


def test_a_number_that_is_too_large_is_left_to_the_parser():
    assert lone_message(wire.encode(AppendEntries(2**63, 0, 0, Entries(1), 0, 1))) is None
