"""Keys in order: put in their places a few at a time, while the dict changes as it likes."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest

from raft.machines import sorted_keys
from raft.machines.overlaid import POUR_KEYS, Overlaid
from raft.machines.sorted_keys import BLOCK_KEYS, UNSORTED_KEYS, Blocks, Key, SortedKeys

ALL = 1 << 40


def in_order(values: dict[Key, object], prefix: Key, after: Key | None) -> list[Key]:
    kind = type(prefix)
    return sorted(
        key
        for key in values
        if type(key) is kind and key.startswith(prefix) and (after is None or key > after)  # type: ignore[arg-type, operator]
    )


@pytest.mark.parametrize("seed", range(12))
def test_keys_come_in_order_whatever_happened_in_between(seed: int) -> None:
    rng = random.Random(seed)
    values: dict[Key, object] = {}
    keys = SortedKeys(values)
    width = rng.choice([30, 400, 20_000])
    for _ in range(rng.choice([200, 3_000])):
        for _ in range(rng.choice([1, 5, 20])):
            number = rng.randrange(width)
            values[str(number) if rng.random() < 0.8 else b"%d" % number] = None
        if values and rng.random() < 0.4:
            for key in rng.sample(list(values), min(len(values), rng.choice([1, 4]))):
                keys.discard(key)
                del values[key]
        if values and rng.random() < 0.2:
            keys.popped(values.popitem()[0])
        if rng.random() < 0.3:
            keys.take_in(rng.choice([0, 1, 7, 1000]))
        if rng.random() < 0.02:
            prefix, after = rng.choice([("", None), ("1", "15"), (b"", b"3"), ("2", None)])
            assert list(keys.starting(prefix, after)) == in_order(values, prefix, after)  # type: ignore[arg-type]
    assert list(keys.starting("", None)) == in_order(values, "", None)
    assert list(keys.starting(b"", None)) == in_order(values, b"", None)


@pytest.mark.parametrize("place", [Blocks.add, Blocks.append])
@pytest.mark.parametrize("order", ["up", "down", "mixed"])
def test_no_block_is_larger_than_two(order: str, place: Any) -> None:
    """What is sorted, or shifted, at once is bounded, in whatever order keys come."""
    numbers = list(range(20_000))
    if order == "down":
        numbers.reverse()
    elif order == "mixed":
        random.Random(1).shuffle(numbers)
    blocks = Blocks[str]()
    for number in numbers:
        place(blocks, f"{number:09d}")
    assert max(map(len, blocks._blocks)) <= UNSORTED_KEYS
    blocks.sort(ALL)
    assert max(map(len, blocks._blocks)) <= 2 * BLOCK_KEYS
    assert list(blocks.starting("", None)) == [f"{number:09d}" for number in sorted(numbers)]
    assert list(blocks.starting("00001", "000012345"))[:2] == ["000012346", "000012347"]
    assert len(list(blocks.starting("00001", None))) == 10_000
    assert list(blocks.starting("x", None)) == []


def test_no_empty_block_stays_behind() -> None:
    blocks = Blocks[int]()
    for number in range(10_000):
        blocks.add(number)
        assert blocks.discard(number - 100) == (number >= 100)
    assert (blocks.first, blocks.last) == (9900, 9999)
    assert len(blocks._blocks) <= 100 // BLOCK_KEYS + 2
    assert all(map(blocks.discard, range(9900, 10_000)))
    assert not blocks


@pytest.mark.parametrize("seed", range(20))
def test_an_overlaid_dict_is_a_dict_whatever_is_done_in_between(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sorted_keys, "BLOCK_KEYS", 2)
    monkeypatch.setattr(sorted_keys, "UNSORTED_KEYS", 8)
    rng, values, model = random.Random(seed), Overlaid(), dict[Key, object]()
    view, width, scans = None, rng.choice([5, 60]), rng.choice([0.002, 0.05])
    for step in range(3000):
        key, draw = str(rng.randrange(width)), rng.random()
        if draw < 0.45:
            values.written[key] = model[key] = step
        elif draw < 0.85:
            assert values.delete(key) == (model.pop(key, None) is not None)
        elif draw < 0.86 and view is None:
            view, seen = values.view(lambda base: iter([b"", b""])), dict(model)
        elif draw < 0.88 and view is not None:
            assert values._base == seen
            view.give_up()
            view, given_up = None, view
        elif draw < 0.95:
            values.pour(rng.choice([1, 5]))
        if rng.random() < scans:
            values.prepare(rng.choice([1, 3]))
        if rng.random() < scans / 2 or step == 2999:
            assert list(values.starting("", None)) == sorted(model.items())
        assert (values.get(key), key in values) == (model.get(key), key in model)
        assert len(values) == len(model)
    del given_up


def test_a_scan_during_a_snapshot_passes_no_deleted_keys() -> None:
    values = Overlaid({f"{number:04d}": number for number in range(1000)})
    view = values.view(lambda base: iter([b""]))
    for number in range(999):
        values.delete(f"{number:04d}")
    assert list(values.starting("", None)) == [("0999", 999)]
    assert list(values._keys.starting("", None)) == ["0999"]
    view.close()


def filled(count: int) -> Overlaid:
    return Overlaid({f"{number * 7919 % count:06d}": number for number in range(count)})


def keys_of(base: dict[Key, object]) -> Iterator[bytes]:
    return (str(key).encode() for key in base)


def test_a_scan_is_prepared_by_a_slice_of_keys_in_each_turn() -> None:
    values, turns = filled(10_000), 1
    assert not values.prepare(0)
    while not values.prepare(POUR_KEYS):
        turns += 1
        assert not values.prepare(0)
    assert 10_000 <= turns * POUR_KEYS <= 20_000
    assert values.prepare(0)
    assert next(values.starting("", None))[0] == "000000"


def test_a_scan_is_prepared_while_a_snapshot_is_poured_back() -> None:
    """The overlay's keys keep their places as others leave it."""
    values = filled(3_000)
    view = values.view(keys_of)
    for number in range(9_000):
        values.written[f"new {number}"] = number
    while not values.prepare(POUR_KEYS):
        pass
    for chunk in view:
        if not chunk:
            assert values.prepare(POUR_KEYS) or values._keys._dirty
    assert len(list(values.starting("", None))) == 12_000


@pytest.mark.parametrize(("writes", "most_pauses"), [(0, 20), (10 * POUR_KEYS, 10)])
def test_pouring_goes_in_slices_and_ends_however_fast_others_write(
    writes: int, most_pauses: int
) -> None:
    values, pauses = Overlaid(), 0
    view = values.view(keys_of)
    values.written.update(dict.fromkeys(map(str, range(20 * POUR_KEYS))))
    for _ in view:
        pauses += 1
        values.written.update(dict.fromkeys(f"{pauses}-{number}" for number in range(writes)))
    assert most_pauses // 3 < pauses <= most_pauses
    assert len(values) == 20 * POUR_KEYS + writes * pauses


def test_a_second_view_waits_for_the_first_which_then_leaves_it_alone() -> None:
    values = filled(10)
    first = values.view(keys_of)
    with pytest.raises(RuntimeError, match="finish or close it first"):
        values.view(keys_of)
    values.written.update(dict.fromkeys(map(str, range(3 * POUR_KEYS))))
    while next(first):
        pass
    second = values.view(keys_of)
    values.written["late"] = 1
    assert list(first) == []
    first.close()
    assert len(list(filter(None, second))) == 10 + 3 * POUR_KEYS
    assert values.get("late") == 1


def test_a_view_drains_what_was_dropped_while_it_was_open() -> None:
    values = filled(10 * POUR_KEYS)
    view = values.view(keys_of)
    assert not values.drain(POUR_KEYS)
    view.give_up()
    assert [len(values) for _ in view] == [n * POUR_KEYS for n in range(9, 0, -1)]
