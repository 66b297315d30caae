"""Tags are added and removed in steps with the same result as at once."""

from datetime import UTC, datetime

import pytest

from raft.codec import PLAIN, scanning
from raft.codec.scanning import Cursor, finish
from raft.codec.tagged import tagged
from raft.ops.api.tags import with_tags, without_tags

LEAVES = [None, "$map", b"\xff" * 40, float("inf"), datetime(2030, 1, 1, tzinfo=UTC), {}, []]
VALUES = [
    *LEAVES,
    LEAVES * 5,
    {"$bytes": "00" * 40},
    {"$map": LEAVES, "other": {"$time": 1}},
    {**dict.fromkeys("abcdefghijklmnopq", b"x"), (1, b"last"): LEAVES},
    {1: {2: {b"3" * 50: {"a": LEAVES}}}},
]


@pytest.mark.parametrize("run_bytes", [2, 12, 70, 1 << 16])
def test_every_value_comes_back(run_bytes, monkeypatch):
    monkeypatch.setattr(scanning, "RUN_BYTES", run_bytes)
    for value in [*VALUES, VALUES]:
        marked = finish(with_tags(Cursor(PLAIN.encode_result(value))))
        assert PLAIN.decode(marked) == tagged(value)
        assert PLAIN.decode(finish(without_tags(Cursor(marked)))) == value


@pytest.mark.parametrize("run_bytes", [2, 1 << 16])
@pytest.mark.parametrize(
    "value", [{"$bytes": "x"}, {"$bytes": [1]}, {"$map": {"a": 1}}, {"$map": [[1]]}, {"$map": 5}]
)
def test_a_bad_tag_is_refused(value, run_bytes, monkeypatch):
    monkeypatch.setattr(scanning, "RUN_BYTES", run_bytes)
    with pytest.raises(ValueError, match=r"\$"):
        finish(without_tags(Cursor(PLAIN.encode([value]))))


def test_a_wide_value_takes_many_steps():
    content = PLAIN.encode_result(dict.fromkeys(range(30_000), b""))
    marked = finish(with_tags(Cursor(content)))
    assert len([*with_tags(Cursor(content))]) > len(content) // scanning.RUN_BYTES > 1
    assert len([*without_tags(Cursor(marked))]) > len(marked) // scanning.RUN_BYTES
