"""The file of `raft release describe` stays readable, and is the same in each process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from raft.tools.release.changes import Changes
from raft.tools.release.describing import describe, served_from
from raft.tools.release.description import read
from tests.compat.described_class import Shop, worker

FIXTURE = Path(__file__).with_name("release-1.json")


def test_format_1_is_read_as_the_class_that_it_describes():
    served = served_from(Shop())
    assert Changes(read(FIXTURE.read_bytes()), describe(served, [worker]), served).found == {}


def test_the_class_is_described_with_the_same_bytes():
    assert describe(served_from(Shop()), [worker]).text().encode() == FIXTURE.read_bytes()


@pytest.mark.integration
@pytest.mark.parametrize("seed", ["1", pytest.param("2", marks=pytest.mark.deep)])
def test_the_bytes_do_not_depend_on_the_hash_seed_or_the_locale(seed):
    words = "release describe described_class:Shop --worker described_class:worker".split()
    found = subprocess.run(
        [sys.executable, "-c", "from raft.cli.main import main; main()", *words],
        cwd=FIXTURE.parent,
        env=os.environ | {"PYTHONHASHSEED": seed, "LC_ALL": "C"},
        capture_output=True,
        check=True,
    )
    assert found.stdout == FIXTURE.read_bytes()
