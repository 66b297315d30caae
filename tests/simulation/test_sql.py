"""Some seeds of generated SQL, and faults that they must find."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from tests.simulators.sql.world import run_seed

pytestmark = [pytest.mark.slow, pytest.mark.deadline(120)]


def test_the_machine_agrees_with_sqlite_and_nodes_with_each_other(
    record_property: Callable[[str, int], None],
) -> None:
    counts: Counter[str] = Counter()
    assert {seed: found for seed in range(6) if (found := run_seed(seed, counts))} == {}
    for name, count in counts.items():
        assert count, name
        record_property(f"generated SQL, {name}", count)


@pytest.mark.parametrize(
    ("name", "fault", "kind"),
    [
        ("commands.has_row", lambda *_: False, "accepted that must be refused"),
        ("callbacks.Callbacks.check", lambda _: None, "nodes have different outcomes"),
    ],
)
def test_an_injected_fault_is_found(
    monkeypatch: pytest.MonkeyPatch, name: str, fault: object, kind: str
) -> None:
    monkeypatch.setattr(f"raft.sqlite.{name}", fault)
    findings = filter(None, (run_seed(seed, Counter()) for seed in range(20)))
    assert kind in next(findings).args[0]
