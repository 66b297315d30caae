"""The machine alone: refusals, any input, snapshots."""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raft.coordination import CoordinationMachine
from raft.coordination.machine.checks import encode
from raft.coordination.machine.machine import COMMANDS, QUERIES
from raft.errors import CommandError
from raft.replica.machine import CommandContext
from raft.testing import check_determinism
from tests.coordination.audit import rows_of
from tests.coordination.drill import drawn

A, B = b"aaaaaaaa", b"bbbbbbbb"
FURNITURE = [
    ["lease", 10, "me"],
    ["set", "k", "text", {"lease": 1}],
    ["set", "n", 2**63 - 1, {"ttl": 5}],
    ["acquire", 1, "l", A, 1, 1, {"value": "v"}],
    ["acquire", 1, "l", B, 1, 1],
    ["put", "q", "job"],
    ["take", 1, "q", A, 30],
    ["schedule", "t", 50, 60, ["add", "k", 1]],
    ["tick", 100],
]
GOLDEN = Path(__file__).with_name("snapshot-v1.bin")


def apply(machine: Any, command: Any, time: int = 0) -> Any:
    index = machine.query(["usage"])["revision"] + 1
    return machine.apply(command, CommandContext(b"", index, 1, time * 1_000_000))


def in_order(machine: Any) -> bytes:
    """Return the state; a command that was taken back may have moved a row within its table."""
    tables = vars(rows_of(machine))
    return encode([tables.pop("head"), *(sorted(rows.items()) for rows in tables.values())])


def upgraded() -> Any:
    machine = CoordinationMachine()
    machine.active_version = 2
    return machine


def furnished(machine: Any = None) -> Any:
    machine = machine or upgraded()
    for command in FURNITURE:
        apply(machine, command)
    return machine


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (["set", "k"], "bad-command"),
        (["set", "k", 1, {"tll": 1}], "bad-command"),
        (["set", "ü" * 257, 1], "bad-key"),
        (["set", "k", 1, {"lease": 9}], "no-lease"),
        (["set", "k", bytes(256 << 10)], "full"),
        (["lease", 0.5], "bad-value"),
        (["add", "k", 1], "not-a-number"),
        (["add", "n", 1], "overflow"),
        (["acquire", 1, "l", bytes(8), 1, 2], "other-size"),
        (["commit", [], [["put", "q", 1], ["set", "k", 1], ["delete", "k"]]], "twice"),
        (["commit", [], [["put", "q", 1]] * 129], "full"),
        (["commit", [], [["limits", {"keys": 1}]]], "bad-command"),
        (["schedule", "t", 1, None, ["put", "", 1]], "bad-key"),
        (["limits", {"keys": 5, "items": 0}], "bad-value"),
    ],
)
def test_a_refusal_has_its_reason_and_leaves_no_trace(command: Any, reason: str) -> None:
    machine = furnished()
    with pytest.raises(CommandError) as refusal:
        apply(machine, command)
    assert refusal.value.reason == reason
    assert rows_of(machine) == rows_of(furnished())


@pytest.mark.slow
def test_any_word_in_any_place_is_refused_or_can_be_restored() -> None:
    odd = [
        None,
        True,
        -1,
        0,
        1,
        1.0,
        2**64 - 1,
        float("nan"),
        "",
        "l",
        "q",
        A,
        [],
        [[]],
        {},
        {1: 1},
    ]
    rng, machine = random.Random(1), furnished()
    for step in range(4000):
        if step % 20 == 0:
            upgraded().restore(machine.snapshot())
            machine = furnished()
        command = drawn(rng, rows_of(machine), 200.0)
        command[rng.randrange(len(command))] = rng.choice(odd)
        with suppress(CommandError):
            apply(machine, command)
        with suppress(CommandError):
            machine.query([rng.choice([*QUERIES.functions]), *rng.choices(odd, k=step % 4)])


def test_a_repeated_request_changes_nothing() -> None:
    machine = furnished()
    assert [apply(machine, FURNITURE[at]) for at in (3, 4, 6)] == [4, 0, [6, "job", 7, 1, None]]
    assert machine.query(["usage"])["used"] == furnished().query(["usage"])["used"]


def test_only_a_tick_ends_things_and_a_thousand_at_a_time() -> None:
    machine = furnished()
    for number in range(1500):
        apply(machine, ["set", str(number), 1, {"ttl": 1}])
    assert apply(machine, ["renew", [1]], 99) == [True]
    assert [apply(machine, ["tick", 100], 99) for _ in range(3)] == [1000, 502, 0]


def test_a_refused_run_is_noted_in_its_timer() -> None:
    ((name, planned, _, _, last, error),) = furnished().query(["timers", 9])
    assert (name, planned, last, error.split(":")[0]) == ("t", 110, 50, "not-a-number")


def test_only_an_admin_may_touch_time_limits_and_other_leases() -> None:
    role_of = CoordinationMachine().role_of
    assert [verb for verb in COMMANDS.functions if role_of([verb]) == "admin"] == [
        "revoke",
        "limits",
        "tick",
    ]


def test_the_first_format_is_read_and_a_cut_snapshot_is_refused() -> None:
    machine, whole = CoordinationMachine(), GOLDEN.read_bytes()
    machine.restore(iter([whole]))
    for end in range(len(whole)):
        with pytest.raises(ValueError, match="snapshot"):
            machine.restore(iter([whole[:end]]))
    assert rows_of(machine) == rows_of(furnished(CoordinationMachine()))


def test_a_snapshot_that_is_given_up_loses_nothing() -> None:
    machine = furnished()
    view = machine.snapshot()
    apply(machine, ["end", 1])
    with pytest.raises(RuntimeError):
        machine.snapshot()
    before = rows_of(machine)
    view.give_up()
    list(view)
    machine.restore(machine.snapshot())
    assert rows_of(machine) == before


@pytest.mark.slow
def test_it_is_the_same_in_other_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(Path(__file__).parents[2])
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    rng, machine, commands = random.Random(2), CoordinationMachine(), []
    for index in range(1, 300):
        commands.append(drawn(rng, rows_of(machine), 1000.0 + index))
        with suppress(CommandError):
            machine.apply(commands[-1], CommandContext(b"", index))
    check_determinism(CoordinationMachine, commands, state=in_order)


def test_a_single_run_that_was_refused_can_be_scheduled_again() -> None:
    machine = furnished()
    for key in ("k", "sum"):
        apply(machine, ["schedule", "once", 50, None, ["add", key, 1]])
        apply(machine, ["tick", 100])
    assert machine.query(["get", "sum"])
