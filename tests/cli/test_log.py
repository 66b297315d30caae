"""`raft log show` finds the date of each entry, also when its no-op is compacted."""

import json

import pytest

from raft.formats.records import NO_OP_PAYLOAD, Kind
from raft.machines.kv import KeyValueStore
from tests.replay.data import Raw, encoded, typed, write_directory


@pytest.mark.parametrize("cut", [0, 3])
def test_entries_have_the_date_of_the_no_op_before_them(tmp_path, cut):
    first, second = (NO_OP_PAYLOAD.pack(b"", days * 86_400_000_000) for days in (1, 2))
    write = ["set", "a", 1]
    log = encoded([write, write, Raw(Kind.NO_OP, second), write], first)
    write_directory(tmp_path / "data", log, KeyValueStore(), cut=cut)
    lines = typed("log", "show", tmp_path / "data", "--from", 4, "--json").out.splitlines()
    dates = [json.loads(each)["date"][:10] for each in lines]
    assert dates == ["1970-01-02", "1970-01-03", "1970-01-03"]
