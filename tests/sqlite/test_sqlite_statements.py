"""Whose fault an error of SQLite is: the command's on every server, or this computer's."""

from __future__ import annotations

import sqlite3

import pytest

from raft.errors import CommandError, StateMachineFailed
from raft.sqlite.files import KEPT_STATEMENTS, LONG_TEXT
from raft.sqlite.statements import ResultBudget, refusal, run

# Every code of sqlite.org/rescode.html that stands for an error. Extended ones go with theirs.
COMMANDS = {
    "SQLITE_ERROR": "what SQLite cannot prepare or a function refuses",
    "SQLITE_ABORT": "a callback or another statement ended it; nothing of that is allowed",
    "SQLITE_INTERRUPT": "too many steps",
    "SQLITE_NOTFOUND": "internal: never an answer to a statement",
    "SQLITE_EMPTY": "not used",
    "SQLITE_SCHEMA": "what SQLite cannot prepare, if it has to read the schema again",
    "SQLITE_TOOBIG": "a limit that is the same everywhere",
    "SQLITE_CONSTRAINT": "the rows do not allow it",
    "SQLITE_MISMATCH": "a rowid that is no integer",
    "SQLITE_MISUSE": "the program is wrong, on all servers",
    "SQLITE_AUTH": "the rules do not allow it",
    "SQLITE_FORMAT": "not used",
    "SQLITE_RANGE": "a parameter that is not there",
}
COMPUTERS = {
    "SQLITE_INTERNAL": "a fault in SQLite, or bad memory",
    "SQLITE_PERM": "the file's modes",
    "SQLITE_BUSY": "another program has locked the file",
    "SQLITE_LOCKED": "another connection has locked it",
    "SQLITE_NOMEM": "memory",
    "SQLITE_READONLY": "the file system, or the file's modes",
    "SQLITE_IOERR": "the disk",
    "SQLITE_CORRUPT": "the disk",
    "SQLITE_FULL": "the disk, unless a table has used its largest id: see the machine",
    "SQLITE_CANTOPEN": "the file system",
    "SQLITE_PROTOCOL": "locks that do not work",
    "SQLITE_NOLFS": "a file system without large files",
    "SQLITE_NOTADB": "the disk",
}


def error_of(name: str, code: int) -> sqlite3.Error:
    error = sqlite3.OperationalError("why")
    error.sqlite_errorcode, error.sqlite_errorname = code, name
    return error


@pytest.mark.parametrize("name", [*COMMANDS, *COMPUTERS])
def test_an_error_that_every_server_has_is_a_result_and_no_other(name: str) -> None:
    """sc-SM2: to take the one for the other stops all nodes, or lets one go on with other rows."""
    code = getattr(sqlite3, name, None)
    if code is None:
        pytest.skip("this Python does not name it")
    wanted = CommandError if name in COMMANDS else StateMachineFailed
    extended = [
        getattr(sqlite3, each)
        for each in dir(sqlite3)
        if each.startswith(f"{name}_") and getattr(sqlite3, each) & 0xFF == code
    ]
    for each in (code, *extended):
        assert isinstance(refusal(error_of(name, each)), wanted), each


def test_no_error_code_is_forgotten() -> None:
    """SQLite numbers its errors from 1 to 26; the others tell of no error."""
    codes = {getattr(sqlite3, name) for name in (*COMMANDS, *COMPUTERS) if hasattr(sqlite3, name)}
    assert codes == set(range(1, 27))


def test_long_statements_are_not_kept() -> None:
    """Each keeps thirty times its bytes while it is prepared: an import would fill the memory."""
    connection = sqlite3.connect(":memory:", cached_statements=KEPT_STATEMENTS)
    connection.execute("SELECT 'an old one'").close()
    kept: list[str] = []
    connection.set_authorizer(lambda *_: kept.append("asked") or sqlite3.SQLITE_OK)  # type: ignore[func-returns-value]
    run(connection, "SELECT 'a'" + " " * LONG_TEXT, [], ResultBudget())
    kept.clear()
    run(connection, "SELECT 'a'" + " " * LONG_TEXT, [], ResultBudget())
    connection.close()
    assert len(kept) == 1 + KEPT_STATEMENTS
