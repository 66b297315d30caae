"""The file of `raft release describe` stays readable, and is the same in each process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from raft.objects.release.changes import Changes
from raft.objects.release.describing import describe, served_from
from raft.objects.release.description import read
from tests.compat import constrained_class, initial_class, referring_class, scheduled_class
from tests.compat.described_class import Shop, worker

FIXTURE = Path(__file__).with_name("release-1.json")
FIXTURE_2 = Path(__file__).with_name("release-2.json")
FIXTURE_3 = Path(__file__).with_name("release-3.json")


def in_format(number, description):
    return replace(description, format=number, initial={}).text().encode()


def test_format_1_is_read_as_the_class_that_it_describes():
    served = served_from(Shop())
    assert Changes(read(FIXTURE.read_bytes()), describe(served, [worker]), served).found == {}


def test_format_2_is_read_as_the_class_that_it_describes():
    served = served_from(constrained_class.Shop())
    assert Changes(read(FIXTURE_2.read_bytes()), describe(served, [worker]), served).found == {}


def test_a_reference_is_read_and_written_with_the_same_bytes():
    stored = FIXTURE.with_name("release-2-references.json").read_bytes()
    served = served_from(referring_class.Library())
    assert Changes(read(stored), describe(served), served).found == {}
    assert in_format(2, describe(served)) == stored


def test_a_class_without_constraints_differs_from_format_1_only_in_its_defaults():
    assert in_format(1, describe(served_from(Shop()), [worker])) == FIXTURE.read_bytes()


def test_format_3_is_read_and_written_with_the_same_bytes():
    served = served_from(initial_class.Shop())
    assert Changes(read(FIXTURE_3.read_bytes()), describe(served), served).found == {}
    assert describe(served).text().encode() == FIXTURE_3.read_bytes()


def test_schedules_and_migrations_are_read_and_written_with_the_same_bytes():
    stored = FIXTURE.with_name("release-3-schedules.json").read_bytes()
    served = served_from(scheduled_class.Billing())
    assert Changes(read(stored), describe(served), served).found == {}
    assert describe(served).text().encode() == stored


def test_the_class_is_described_with_the_same_bytes():
    found = describe(served_from(constrained_class.Shop()), [worker])
    assert in_format(2, found) == FIXTURE_2.read_bytes()


@pytest.mark.integration
@pytest.mark.parametrize("seed", ["1", pytest.param("2", marks=pytest.mark.deep)])
def test_the_bytes_do_not_depend_on_the_hash_seed_or_the_locale(seed):
    names = "tests.compat.constrained_class:Shop", "--worker", "tests.compat.described_class:worker"
    words = "release", "describe", *names
    found = subprocess.run(
        [sys.executable, "-c", "from raft.cli.main import main; main()", *words],
        cwd=FIXTURE.parents[2],
        env=os.environ | {"PYTHONHASHSEED": seed, "LC_ALL": "C"},
        capture_output=True,
        check=True,
    )
    assert in_format(2, read(found.stdout)) == FIXTURE_2.read_bytes()
