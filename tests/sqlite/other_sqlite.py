"""A second real library of SQLite, for child processes. `.ci/tools` installs one."""

from __future__ import annotations

import os
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def other_library() -> dict[str, str]:
    """Return the variables with which Python loads the other library, or skip the test."""
    directory = Path(os.environ.get("RAFT_OTHER_SQLITE") or ROOT / "build/sqlite/lib")
    if not directory.is_dir() and not os.environ.get("RAFT_OTHER_SQLITE"):
        pytest.skip("needs a second SQLite; set RAFT_OTHER_SQLITE to its directory of libraries")
    assert list(directory.glob("libsqlite3.so*")), f"{directory} has no SQLite"
    variables = {"LD_LIBRARY_PATH": str(directory)}
    if output_of("import sqlite3; print(sqlite3.sqlite_version)", variables) == (
        sqlite3.sqlite_version
    ):
        pytest.skip(f"this Python has the same SQLite with and without {directory}")
    return variables


def output_of(code: str, variables: dict[str, str]) -> str:
    """Run Python code with further environment variables."""
    done = subprocess.run(
        [sys.executable, "-c", code],
        env=os.environ | variables,
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()
