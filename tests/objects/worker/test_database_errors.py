"""Which errors make a worker replace a job's thread."""

import sqlite3

import pytest

from raft.objects.worker.database_errors import remedy_for, shows_broken_connection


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


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("database is locked", '"IMMEDIATE"'),
        ("FATAL:  sorry, too many clients already", 'set "pool"'),
        ("FATAL:  remaining connection slots are reserved", 'set "pool"'),
        ("Too many connections", "lower Worker(concurrency=)"),
        ("couldn't get a connection after 30.00 sec", '"max_size"'),
    ],
)
def test_only_an_error_of_django_gets_a_remedy_in_its_settings(text, remedy):
    cause = error("OperationalError", text, __module__="django.db.utils")
    assert remedy in remedy_for(error("ShopError", cause=cause))
    assert remedy_for(sqlite3.OperationalError(text)) == ""
