"""Which errors make a worker replace a job's thread."""

import sqlite3

import pytest

from raft.worker.database_errors import shows_broken_connection


def error(name, *args, cause=None, **attributes):
    made = type(name, (Exception,), attributes)(*args)
    made.__cause__ = cause or made
    return made


@pytest.mark.parametrize(
    ("raised", "is_broken"),
    [
        (ConnectionError("no mail server"), False),
        (error("InterfaceError"), True),
        (error("PendingRollbackError"), True),
        (error("ShopError", cause=error("OperationalError", sqlstate=None)), True),
        (ExceptionGroup("tasks", [error("AdminShutdown", sqlstate="57P01")]), True),
        (error("InFailedSqlTransaction", pgcode="25P02"), True),
        (error("OperationalError", cause=error("DeadlockDetected", sqlstate="40P01")), False),
        (error("OperationalError", 2006, __module__="pymysql.err"), True),
        (error("OperationalError", 1213, __module__="MySQLdb"), False),
        (sqlite3.OperationalError("database is locked"), False),
    ],
)
def test_only_an_unusable_connection_counts_as_broken(raised, is_broken):
    assert shows_broken_connection(raised) is is_broken
