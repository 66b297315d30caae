"""Temporary directories: gone with their program, and with the next one where it was killed."""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from raft.runtime import scratch

PROGRAM = """
import os, sys
from raft.runtime.scratch import make_scratch
path = make_scratch("raft-scratch-test-")
open(path + "/data", "w").close()
print(path, flush=True)
if sys.argv[1] == "killed":
    os.kill(os.getpid(), 9)
"""


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(scratch.tempfile, "tempdir", str(tmp_path))


def made(how: str) -> Path:
    """Return the directory of a program that has ended."""
    program = [sys.executable, "-c", PROGRAM, how]
    ended = subprocess.run(program, stdout=subprocess.PIPE, text=True, check=False)
    return Path(ended.stdout.strip())


def test_a_directory_goes_with_its_program() -> None:
    assert not made("ended").exists()


def test_what_a_killed_program_left_goes_with_the_next_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """But nothing young, and nothing in which a node still runs."""
    left = made("killed")
    assert left.exists()
    scratch.remove_scratch(scratch.make_scratch("raft-scratch-test-"))
    assert left.exists()
    monkeypatch.setattr(scratch, "YOUNG_SECONDS", 0)
    (left / "node").mkdir()
    with (left / "node" / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        scratch.remove_scratch(scratch.make_scratch("raft-scratch-test-"))
        assert left.exists()
    scratch.remove_scratch(scratch.make_scratch("raft-scratch-test-"))
    assert not left.exists()


def test_a_directory_in_use_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scratch, "YOUNG_SECONDS", 0)
    first, second = (scratch.make_scratch("raft-scratch-test-") for _ in range(2))
    assert os.path.isdir(first)
    for path in (first, second, second):
        scratch.remove_scratch(path)
        assert not os.path.exists(path)


def test_a_directory_of_the_user_stays_whatever_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    renamed = made("killed").rename(tmp_path / "raft-scratch-test-kept")
    (own := tmp_path / "raft-scratch-test-abcd1234").mkdir()
    monkeypatch.setattr(scratch, "YOUNG_SECONDS", 0)
    scratch.remove_scratch(scratch.make_scratch("raft-scratch-test-"))
    assert {*tmp_path.iterdir()} == {renamed, own}
