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
from tests.replica import odd_outcomes as odd
from tests.transport.test_arguments import EVERY_ERROR

EXAMPLES = [
    *EVERY_ERROR,
    errors.Timeout(False),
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
    assert str(errors.NotFound(odd.Unprintable())).endswith("(<unprintable Unprintable>)")


def test_without_docstrings_an_error_prints_its_name() -> None:
    program = "import raft.errors; print(raft.errors.Timeout(True))"
    printed = subprocess.check_output([sys.executable, "-BOO", "-c", program], text=True)
    assert printed == "Timeout (the outcome is unknown)\n"
