"""The tests that `tests/tiers.py` and `tests/deep.txt` name exist, and are in the right tier."""

import pytest

from tests.tiers import KILLERS, STARTS_FIRST, collected, listed_as_deep


@pytest.mark.slow
def test_each_name_is_that_of_a_function_or_case():
    names = listed_as_deep() | {STARTS_FIRST}
    unknown = names - collected(names, "--deep")
    assert not unknown, "update tests/deep.txt, or STARTS_FIRST in tests/tiers.py"


def test_no_test_of_a_sentinel_is_listed_as_deep():
    functions = {name.partition("[")[0] for name in listed_as_deep()}
    assert not functions & KILLERS, "remove it from tests/deep.txt"
