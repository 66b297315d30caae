"""Generated classes, values and edits; `tests/objects/generated/trial.py` has the rules."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.objects.generated.trial import run_seed, with_another_hash_seed
from tests.tiers import ci_and_deep

pytestmark = [pytest.mark.slow, pytest.mark.deadline(240)]


@pytest.mark.parametrize("seeds", ci_and_deep([range(6), range(6, 15), range(15, 30)], 1), ids=str)
def test_a_class_equals_its_model_and_an_edit_is_refused_or_keeps_all_values(seeds):
    counts = Counter()
    hashes = [run_seed(seed, counts) for seed in seeds]
    assert min(counts[each] for each in ("calls refused", "edits refused", "edits accepted")) > 0
    assert with_another_hash_seed(seeds[:3]) == hashes[:3]


@pytest.mark.parametrize(
    ("edit", "counted"), [("migrate", "migrations"), ("fail to migrate", "failed migrations")]
)
def test_a_migration_moves_every_value_or_changes_nothing(edit, counted):
    counts = Counter()
    for seed in range(6):
        run_seed(seed, counts, edit)
    assert counts[counted] >= 4
    assert counts["timers"] > 0
