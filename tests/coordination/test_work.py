"""No step does work out of proportion, and the ways that save it give the same results.

Work is counted, not timed. `benchmarks/longest_steps.py` times it at the limits.
"""

from __future__ import annotations

import gc
import operator
import random
import sys
from contextlib import suppress
from itertools import product
from typing import Any

import pytest
from msgspec import Raw

from raft.coordination import CoordinationMachine
from raft.coordination.machine import change_log, checks, history, state, values
from raft.coordination.machine.checks import decode, encode
from raft.errors import CommandError
from raft.formats import records
from raft.replica import Replica
from raft.replica.machine import CommandContext
from tests.coordination.audit import Audit, rows_of
from tests.coordination.drill import drill
from tests.coordination.ticking import DAY, Leader

WIDE = [[]] * 200_000


@pytest.fixture
def decoded(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The size of each thing that the machine decodes."""
    sizes: list[int] = []
    monkeypatch.setattr(checks, "decode", lambda given: sizes.append(len(given)) or decode(given))
    return sizes


@pytest.mark.parametrize("version", [1, 2])
def test_a_condition_compares_as_python_does(version: int) -> None:
    kinds = [None, 1, 1.0, "a", "ü" * 200, "ü" * 199 + "\U0001f600", b"a" * 300, [], {}]
    kinds += [[1] * 40, [1.0] * 40, [1] * 39 + [2], [[1] * 40], {"a": 1}, {"a": 1.0}]
    signs = {"==": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}
    leader = Leader(version)
    for stored, other, sign in product(kinds, kinds, signs):
        leader.apply("set", "k", stored)
        expected = False
        with suppress(TypeError):
            expected = signs[sign](stored, other)
        assert leader.apply("commit", [["value", "k", sign, other]], [])[0] == expected


def test_conditions_decode_only_what_they_need_and_within_a_limit(decoded: list[int]) -> None:
    leader = Leader()
    revision = leader.apply("set", "k", WIDE)
    cheap = [["revision", "k", "==", revision], ["created", "k", ">", 0], ["value", "k", "!=", [1]]]
    assert leader.apply("commit", cheap * 40, [])[0]
    with pytest.raises(CommandError, match="not-a-number"):
        leader.apply("add", "k", 1)
    assert decoded == []
    with pytest.raises(CommandError, match="transaction_bytes"):
        leader.apply("commit", [["value", "k", ">", []]] * 128, [])
    assert len(decoded) == 1


def test_an_answer_with_many_lists_keeps_them_encoded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(values, "MOST_DECODED_BYTES", 50_000)
    leader, value = Leader(), WIDE[:30_000]
    leader.apply("commit", [], [["set", "a", value], ["set", "b", value], ["put", "q", value]])
    page = leader.machine.query(["scan", "", 9])
    _, ((_, items),) = leader.machine.query(["changes", "", 0, 9])
    taken = leader.apply("take", leader.apply("lease", 9), "q", bytes(8), 9)
    assert [type(row[1]) for row in (*page, *items, taken)] == [list, Raw, list, Raw, Raw]
    assert all(decode(encode(row))[1] == value for row in (*page, *items, taken))


def test_queues_and_keys_add_next_to_nothing_for_the_garbage_collector() -> None:
    def tracked() -> int:
        gc.collect()
        return sum(
            len(gc.get_referents(each)) for each in gc.get_objects() if type(each) is not dict
        )

    leader = Leader()
    lease, before = leader.apply("lease", 9), tracked()
    for number in range(4000):
        leader.apply("put", str(number), 1, {"delay": number % 2})
        leader.apply("set", str(number), 1, {"ttl": 5, "lease": lease})
    leader.machine.query(["scan", "", 1])
    leader.apply("limits", {"history": 1})
    leader.restart()
    assert tracked() - before < 3000


def test_lists_come_in_pages_in_the_order_of_their_names() -> None:
    leader, names = Leader(), [str(number * 7 % 150) for number in range(150)]
    leases = [leader.apply("lease", 9) for _ in names]
    for lease, name in zip(leases, names, strict=True):
        leader.apply("acquire", lease, name, bytes(8), 1, 1)
        leader.apply("put", name, 1)
        leader.apply("schedule", name, 1, 1, ["delete", "k"])
    for verb in ("leases", "locks", "queues", "timers"):
        found = leader.machine.query([verb, 40])
        while page := leader.machine.query([verb, 40, found[-1][0]]):
            found += page
        assert [row[0] for row in found] == (leases if verb == "leases" else sorted(names))


def test_ticks_go_on_with_what_an_entry_has_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "MOST_CHANGES", 10)
    leader = Leader()
    first, other = leader.apply("lease", 60), leader.apply("lease", 60)
    leader.apply("acquire", first, "l", b"a writer", 99, 99)
    for place in (number.to_bytes(8) for number in range(30)):
        leader.apply("acquire", other, "l", place, 1, 99)
        leader.apply("put", "q", 1)
        leader.apply("take", first, "q", place, 60)
    for place in (number.to_bytes(8) for number in range(30, 60)):
        leader.apply("take", other, "q", place, 60)
        leader.apply("acquire", other, "gate", place, 1, 30, {"together": True})
    assert len({token for token, _ in leader.machine.query(["holders", "gate"])[1]}) == 1
    leader.apply("end", first)
    served = []
    for _ in range(12):
        holders = leader.machine.query(["holders", "l"])[1]
        served.append(len(holders) + leader.machine.query(["queue", "q"])["given"])
        leader.restart()
        leader.lead(0.1, step=0.1)
    assert max(map(operator.sub, served[1:], served)) <= 10
    assert (served[0], served[-1]) == (0, 60)
    assert not leader.machine.wants_tick(leader.time, 0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_the_invariants_hold_when_entries_leave_grants_to_ticks(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(state, "MOST_CHANGES", 2)
    drill(audit := Audit(), seed)
    assert audit.broken == {}


def test_a_recovery_ends_leases_in_steps_and_tokens_still_grow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(state, "MOST_CHANGES", 10)
    leader = Leader(start=0)
    for number in range(20):
        last = leader.apply("set", str(number), 1, {"lease": leader.apply("lease", 60)})
    leader.machine.revived(CommandContext(b""))
    leader.index, leader.error = 0, -DAY
    for _ in range(3):
        with pytest.raises(CommandError, match="not-ready"):
            leader.apply("set", "k", 1)
        leader.restart()
        leader.lead(1)
    assert leader.machine.query(["scan", "", 9]) == []
    assert leader.apply("lease", 1) > last


@pytest.mark.parametrize("seed", range(4))
def test_the_fast_path_of_set_does_what_the_general_one_does(seed: int) -> None:
    rng, fast, general = random.Random(seed), Leader(), Leader()
    general.machine.apply = general.machine._apply
    limits = {"keys": 5, "bytes": 150_000, "value_bytes": 80_000, "history_bytes": 500_000}
    commands: list[Any] = [["limits", limits | {"history": 150}], ["lease", 60]]
    for _ in range(1000):
        key = rng.choice(["a", "b", "c", "d", "ü", "f", "", "ü" * 257, 1])
        value = rng.choice([1, [2], *[bytes(rng.randrange(90_000))] * (seed % 2)])
        options = rng.choice([[], [], [{}], [None], [0], [{}, {}]])
        rare = [["delete", key], ["set", key, 1, {"lease": 2}], ["set", key, 1, {"ttl": 1}]]
        commands.append(rng.choice(rare) if rng.random() < 0.01 else ["set", key, value, *options])
    seen = []
    for leader in (fast, general):
        outcomes = []
        for number, command in enumerate(commands):
            try:
                outcomes.append(leader.apply(*command))
            except CommandError as error:
                outcomes.append(str(error))
            if number == 300:
                view = leader.machine.snapshot()
        outcomes.append(b"".join(view).count(b"coordination"))
        seen.append((outcomes, leader.machine.query(["usage"]), rows_of(leader.machine)))
    assert seen[0] == seen[1]


def changes(machine: Any, name: str, after: int, limit: int = 1000) -> list[Any]:
    found, end = [], machine.query(["usage"])["revision"]
    while after < end:
        after, page = machine.query(["changes", name, after, limit])
        found += page
    return found


@pytest.mark.parametrize("seed", range(3))
def test_the_index_of_the_history_finds_each_change(
    monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    for name, small in {"BLOCK_ROWS": (16, 4, 1), "BLOCK_KEYS": 30, "SHORT_BYTES": 30}.items():
        monkeypatch.setattr(change_log, name, small)
    monkeypatch.setattr(change_log, "FORGOTTEN_ROWS", 7)
    monkeypatch.setattr(history, "LOOK_KEYS", 25)
    rng, leader, model = random.Random(seed), Leader(), []
    keys = ["a", "a/", "a/b", "a/b/c", "a0", "a\0", "a/\U0010ffff", "a.", *"bcdefghijk"]
    leader.apply("limits", {"history": 70})
    for step in range(400):
        sets = [[key, step] for key in rng.sample(keys, rng.choice([1, 1, 1, 2, 9]))]
        command = ["commit", [], [["set", *each] for each in sets]]
        leader.apply(*(command if len(sets) > 1 else command[2][0]))
        model.append([leader.index, sets])
        if step % 150 == 149:
            leader.restart()
        if rng.random() < 0.3:
            name, after = rng.choice(["", "a/b/", *keys]), max(0, leader.index - rng.randrange(70))
            covers = str.startswith if name[-1:] in "/" else str.__eq__
            true = [[at, [each for each in sets if covers(each[0], name)]] for at, sets in model]
            expected = [row for row in true if row[0] > after and row[1]]
            assert changes(leader.machine, name, after, rng.choice([1, 99])) == expected
    assert len(leader.machine._state.history._indexes) <= 70


def test_watches_that_catch_up_together_read_the_history_once(decoded: list[int]) -> None:
    leader = Leader()
    for number in range(5000):
        leader.apply("set", f"other/{number}", number)
    revisions = [leader.apply("set", f"watched/{number}", 1) for number in range(100)]
    for number, revision in enumerate(revisions):
        key = f"watched/{number}"
        assert changes(leader.machine, key, 0) == [[revision, [[key, 1]]]]
    assert len(decoded) + leader.machine._state.history.indexed_keys < 2 * 5000


def test_keys_in_very_many_directories_wake_all_watches() -> None:
    leader = Leader()
    assert leader.machine.awaits(["changes", "1/", 0, 9])
    leader.apply("commit", [], [["set", f"{number}" + "/" * 500, 1] for number in range(50)])
    assert leader.machine.changed() is None
    assert len(changes(leader.machine, "1/", 0)) == 1


def test_a_restore_lets_go_of_the_old_state_in_steps() -> None:
    leader, empty = Leader(), list(Leader().machine.snapshot())
    for number in range(2000):
        leader.apply("put", str(number), 1)
    old = leader.machine._state
    sizes = [
        sum(map(len, old._queues)) + len([*old.ready_items])
        for _ in leader.machine.restoring(iter(empty))
    ]
    assert max(map(operator.sub, sizes, sizes[1:])) < 1100
    assert sizes[-1] < 64


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (
            ["commit", [["value", "k", "!=", WIDE]] * 3, [["set", "a", WIDE], ["put", "q", WIDE]]],
            "",
        ),
        (["commit", [["value", "k", "<", WIDE * 2]], []], "COMMAND_ERROR"),
        (["schedule", "t", 5, None, ["set", "a", WIDE]], ""),
        (["set", "a", WIDE * 2], "COMMAND_ERROR"),
        (["delete", WIDE], "COMMAND_ERROR"),
    ],
    ids=["commit", "ordering", "schedule", "too large", "no name"],
)
def test_the_values_of_a_wide_command_are_never_decoded_as_a_whole(
    command: list[Any], code: str
) -> None:
    replica = Replica(CoordinationMachine())
    replica.apply(records.encode(1, 1, 0, records.Kind.VERSION, records.encode_version(2)))
    replica.apply(records.encode(2, 1, 0, records.Kind.COMMAND, encode(["set", "k", [1]])))
    apply, blocks = replica.machine.apply, [sys.getallocatedblocks()]

    def counting(*arguments: Any) -> Any:
        blocks.append(sys.getallocatedblocks())
        return apply(*arguments)

    replica.machine.apply = counting
    entry = records.encode(3, 1, 0, records.Kind.COMMAND, encode(command))
    assert replica.apply(entry, 0, 3, 4).results[0][0] == code
    assert blocks[1] - blocks[0] < 20_000
