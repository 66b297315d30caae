"""The leader's copy of a table behaves like a sorted dict, and leaves the original as it is."""

from random import Random

import pytest

from raft.objects.durable.state.buffered_rows import BufferedStore
from raft.objects.durable.state.store import Store
from raft.objects.table import MISSING
from tests.objects.durable.releases import Release


@pytest.mark.parametrize("seed", range(12))
def test_random_changes_agree_with_a_dict(seed):
    random, store = Random(seed), Store()
    first = {bytes([key]): b"first" for key in range(0, 100 * (seed % 3), 2)}
    store.put(("t", key, row) for key, row in first.items())
    rows, model = BufferedStore.of(store)["t"], dict(first)
    checks = [
        lambda: rows.count == len(model),
        lambda: list(rows.forwards(MISSING)) == sorted(model.items()),
        lambda: list(rows.backwards(MISSING)) == sorted(model.items(), reverse=True),
        lambda: dict(rows.fork().forwards(MISSING)) == model,
    ]
    for step in range(1, 401):
        key, row = bytes([random.randrange(100)]), random.choice([MISSING, b"", b"%d" % step])
        assert rows.get(key) == model.pop(key, MISSING)
        rows.exchange(key, row)
        if row is MISSING:
            rows.deleted(key)
        else:
            model[key] = row
        if step % 100 == 0:
            assert checks[(seed + step // 100) % 4]()
    assert dict(store["t"].forwards(MISSING)) == first


def test_rows_that_no_entry_has_take_no_memory():
    release = Release("class App(Durable):\n    rows: Table[int, int]")
    fork = release.machine.fork()
    release.machine.fork = lambda: fork
    release.do("self.rows[1] = 1; del self.rows[1]").failure("self.rows[2] = 'no int'")
    assert not fork["rows"]._changed


def test_a_scan_sees_what_changes_meanwhile():
    rows = BufferedStore()["t"]
    for key in (b"a", b"b"):
        rows.exchange(key, b"1")
    next(scan := rows.forwards(MISSING))
    rows.exchange(b"b", b"2")
    assert list(scan) == [(b"b", b"2")]


def test_a_row_that_was_just_read_shows_each_change_before_and_after_a_scan():
    rows = BufferedStore()["t"]
    assert rows.get(b"a") is MISSING
    for row in (b"1", b"2", MISSING):
        rows.exchange(b"a", row)
        assert rows.get(b"a") is row
        assert rows.count == (row is not MISSING)
        assert rows.get(b"a") is row
