"""The verbs that change what the log holds, one at a time."""

from __future__ import annotations

import pytest

from raft.errors import InvariantViolated
from raft.storage.wal.index import SPAN_BYTES, SegmentIndex
from raft.storage.wal.marks import Mark
from raft.storage.wal.segments import Segment


def segment(number):
    return Segment(number, number, f"log-{number}", None, 1 << 20)


@pytest.fixture
def segment_index():
    """Entries 1 to 10 in the first segment, 11 to 20 in the second."""
    made = SegmentIndex()
    for number in (1, 2):
        made.open_segment(segment(number))
        start = made.next_index
        made.append(start, start + 10, made.segments[-1], 512, 1512)
    return made


def test_a_segment_goes_when_the_log_and_the_previous_snapshot_are_past_it(segment_index):
    """N7: the snapshot before the newest still needs its log."""
    segment_index.set_mark(Mark(15, 1, 16, 9), keep_log=True)
    assert (segment_index.bound, segment_index.removable) == (10, False)
    segment_index.set_mark(Mark(18, 1, 11, 15), keep_log=True)
    assert (segment_index.bound, segment_index.removable) == (11, True)
    segment_index.set_mark(Mark(18, 1, 14, 15), keep_log=True)
    assert (segment_index.bound, segment_index.removable) == (14, True)
    segment_index.drop_segment(1)
    assert (segment_index.first, segment_index.prev_term, segment_index.removable) == (11, 1, False)
    assert segment_index.locate(10) is None
    assert segment_index.locate(11) is not None


def test_a_truncation_lowers_where_later_segments_begin(segment_index):
    """What was live in the older segment ends where the truncation began."""
    segment_index.truncate(6, 1)
    assert [one.start for one in segment_index.segments] == [1, 6]
    segment_index.append(6, 8, segment_index.segments[1], 1512, 1700)
    segment_index.set_mark(Mark(7, 1, 6, 6), keep_log=True)
    assert segment_index.removable
    segment_index.drop_segment(1)
    assert (segment_index.first, segment_index.next_index) == (6, 8)
    assert segment_index.locate(6)[1] == 8


def test_an_entry_that_replaces_another_is_read_from_its_own_place(segment_index):
    """D2: what was removed is never read, however many spans it stood in."""
    segment_index.truncate(6, 1)
    segment_index.append(6, 8, segment_index.segments[1], 1512, 1700)
    span, end = segment_index.locate(6)
    assert (span.first, span.offset, end) == (6, 1512, 8)


def test_a_truncation_below_what_is_left_moves_the_beginning():
    """A log replayed from a later segment on, in which an earlier part was replaced."""
    segment_index = SegmentIndex()
    segment_index.open_segment(segment(5))
    segment_index.begin_at(101, 3)
    segment_index.truncate(90, 2)
    segment_index.append(90, 95, segment_index.segments[0], 600, 700)
    assert (segment_index.first, segment_index.prev_term, segment_index.next_index) == (90, 2, 95)


def test_frames_grow_into_one_span_until_it_is_full(segment_index):
    stop = 1512
    for index in range(21, 29):
        segment_index.append(
            index, index + 1, segment_index.segments[1], stop, stop + SPAN_BYTES // 4
        )
        stop += SPAN_BYTES // 4
    assert [span.first for span in segment_index.spans] == [1, 11, 24, 28]


def test_a_truncation_ends_a_span(segment_index):
    """What a span's frames hold beyond its end was truncated, and is never read."""
    segment_index.truncate(15, 1)
    segment_index.append(15, 16, segment_index.segments[1], 1512, 1600)
    span, end = segment_index.locate(14)
    assert (span.first, span.stop, end) == (11, 1512, 15)
    assert segment_index.locate(15)[0].offset == 1512


def test_a_snapshot_that_replaces_the_log_frees_all_older_segments(segment_index):
    segment_index.set_mark(Mark(12, 7, 13, 12), keep_log=False)
    assert (segment_index.first, segment_index.next_index, segment_index.prev_term) == (13, 13, 7)
    assert segment_index.removable
    segment_index.drop_segment(0)
    assert (segment_index.first, segment_index.prev_term) == (13, 7)
    assert (segment_index.locate(13), segment_index.spans) == (None, [])
    segment_index.append(13, 15, segment_index.segments[0], 1700, 1800)
    assert segment_index.locate(13)[0].offset == 1700


def test_a_snapshot_that_replaces_more_than_it_covers_frees_older_segments_too(segment_index):
    """N6: what is left of another history is in nobody's way."""
    segment_index.set_mark(Mark(5, 7, 6, 5), keep_log=False)
    segment_index.append(6, 8, segment_index.segments[1], 1700, 1800)
    assert segment_index.removable
    assert [one.start for one in segment_index.segments] == [6, 6]
    segment_index.drop_segment(0)
    assert (segment_index.first, segment_index.prev_term, segment_index.next_index) == (6, 7, 8)
    assert segment_index.locate(6)[0].offset == 1700
    segment_index.set_mark(Mark(30, 8, 31, 30), keep_log=False)
    assert (segment_index.first, [one.start for one in segment_index.segments]) == (31, [31])


def test_a_segment_that_held_all_entries_goes_like_others():
    """The newest one holds none: the log is empty then, and goes on where it ended."""
    segment_index = SegmentIndex()
    segment_index.open_segment(segment(1))
    segment_index.append(1, 11, segment_index.segments[0], 512, 1512)
    assert not segment_index.removable
    segment_index.open_segment(segment(2))
    segment_index.set_mark(Mark(10, 1, 11, 10), keep_log=True)
    segment_index.drop_segment(1)
    assert (segment_index.first, segment_index.next_index, segment_index.spans) == (11, 11, [])


def test_without_a_snapshot_no_entry_may_go():
    """N4: not even where the first segment holds just the first one."""
    segment_index = SegmentIndex()
    for number in (1, 2):
        segment_index.open_segment(segment(number))
        segment_index.append(number, number + 1, segment_index.segments[-1], 512, 1512)
    assert (segment_index.bound, segment_index.removable) == (1, False)


def test_a_truncation_where_a_span_begins_forgets_it(segment_index):
    """What is truncated takes no memory; at the log's end nothing is."""
    segment_index.truncate(21, 1)
    assert (segment_index.next_index, len(segment_index.spans)) == (21, 2)
    segment_index.truncate(11, 1)
    assert (segment_index.next_index, len(segment_index.spans)) == (11, 1)


@pytest.mark.parametrize(
    "wrong",
    [
        lambda segment_index: segment_index.append(22, 23, segment_index.segments[1], 0, 1),
        lambda segment_index: segment_index.append(20, 21, segment_index.segments[1], 0, 1),
        lambda segment_index: segment_index.truncate(22, 1),
        lambda segment_index: segment_index.set_mark(Mark(21, 1, 21, 0), keep_log=True),
        lambda segment_index: SegmentIndex(next_index=5).locate(4),
    ],
    ids=["gap", "twice", "truncated beyond", "marked beyond", "nowhere"],
)
def test_what_cannot_be_is_refused(segment_index, wrong):
    with pytest.raises(InvariantViolated):
        wrong(segment_index)
