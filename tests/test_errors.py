"""Errors are ordinary objects: they can be printed, pickled and copied."""

from __future__ import annotations

import copy
import pickle
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

from raft import errors
from raft.formats.records import BadRecord
from raft.testing import MachineFault
from raft.transport.client.retry_rules import outcome
from tests.replica import odd_outcomes as odd
from tests.transport.every_error import EVERY_ERROR

EXAMPLES = [
    *EVERY_ERROR,
    errors.Timeout(False),
    errors.Timeout(True, "no answer").after(3, "write"),
    errors.NotLeader(),
    odd.Slotted("A1"),
    odd.Frozen("taken", "A1"),
    odd.Keywords(seat="A1"),
    odd.Unconstructed("A1", 2),
    odd.Local("taken"),
    MachineFault("state", "it differs", 3, ["set"]),
    BadRecord(3, "cut"),
]


def described(error: Any) -> tuple[object, ...]:
    fields = [getattr(error, name, None) for name in ("seat", "reason", "row")]
    return type(error), str(error), repr(error), error.args, vars(error), fields


@pytest.mark.parametrize(
    "duplicate", [copy.copy, copy.deepcopy, lambda error: pickle.loads(pickle.dumps(error))]
)
def test_a_copy_has_the_same_class_text_and_facts(duplicate: Callable[[Any], Any]) -> None:
    for error in EXAMPLES:
        assert described(duplicate(error)) == described(error)


def test_a_subclass_without_a_docstring_prints_the_sentence_of_its_base() -> None:
    assert str(odd.Slotted("A1")) == "The state machine refused the command. (A1)"
    assert str(odd.Keywords(seat="A1")) == "The state machine refused the command."
    assert str(errors.NotFound(odd.Unprintable())) == "Not found: <unprintable Unprintable>."


def test_without_docstrings_an_error_prints_its_name() -> None:
    program = "import raft.errors; print(raft.errors.NotFound())"
    printed = subprocess.check_output([sys.executable, "-BOO", "-c", program], text=True)
    assert printed == "NotFound.\n"


def test_the_text_of_a_machine_s_refusal_is_that_of_every_release() -> None:
    """A machine may keep it in its state."""
    text = "The state machine refused the command. (taken: seat 1)"
    assert str(errors.CommandError("taken", "seat 1")) == text


def test_a_subclass_with_a_docstring_puts_it_before_the_text() -> None:
    class NoSeat(errors.NotFound):
        """There is no such seat."""

    assert str(NoSeat("17B")) == "There is no such seat: 17B."


@pytest.mark.parametrize("error", EVERY_ERROR, ids=lambda error: error.code)
def test_a_message_is_the_same_behind_the_wire(error: errors.RaftError) -> None:
    assert str(errors.from_wire(error.code, error.to_wire())) == str(error)


@pytest.mark.parametrize(
    ("facts", "text"),
    [
        ((False, "definitely not applied"), "Timed out; the request was not applied."),
        (
            (True, "the outcome is unknown"),
            "Timed out; the request may or may not have been applied.",
        ),
        ((False, "the read was not answered"), "Timed out. The read was not answered."),
    ],
)
def test_a_timeout_of_a_released_node_is_read(facts: tuple[bool, str], text: str) -> None:
    assert str(errors.from_wire("TIMEOUT", {"appended": facts[0], "message": facts[1]})) == text


def test_a_cause_that_is_passed_on_is_stated_once() -> None:
    lost = errors.OutcomeUnknown("the connection was lost")
    inner = errors.Timeout.because(lost, True).after(1, "write")
    outer = errors.Timeout.because(inner, True).after(30, "write")
    assert str(lost) == "The connection was lost; the request may or may not have been applied."
    assert str(outer) == (
        "Timed out after 30 s; the write may or may not have been applied. The connection was lost."
    )


@pytest.mark.parametrize("name", ["node1", "data/wal", "tcp:db:8001", "db.example.com:8001"])
def test_a_name_gets_no_capital(name: str) -> None:
    assert str(errors.NotAppended(f"{name} is down")) == f"{name} is down."


@pytest.mark.parametrize("error", [errors.SessionExpired(), errors.Superseded()], ids=repr)
def test_an_unknown_outcome_does_not_quote_the_outcome_of_the_retry(error: Any) -> None:
    assert "was not applied" in str(error)
    assert "was not applied" not in str(outcome(error, in_doubt=True))
