"""The refusals that the leader words in place of the state machine."""

from datetime import UTC, datetime

import pytest

from raft.errors import CommandError
from raft.machines.sqlite import SQLiteDatabase
from raft.testing import InProcessCluster


@pytest.fixture
def cluster():
    with InProcessCluster(SQLiteDatabase, nodes=1) as made:
        made.advance(5)
        tables = [["CREATE TABLE sale (id INTEGER PRIMARY KEY)"], ["CREATE TABLE line (sale)"]]
        made.run(made.client().write(["many", tables]))
        yield made


@pytest.mark.parametrize("moment", ["2030-01-01", "2030-01-01 00:00:00.5", "1900-01-01"])
def test_a_datetime_is_named(cluster, moment):
    db, aware = cluster.client(), datetime.fromisoformat(moment).replace(tzinfo=UTC)
    with pytest.raises(CommandError, match="parameter 2 is a datetime"):
        cluster.run(db.write(["execute", "SELECT ?, ?", [1, aware]]))
    with pytest.raises(CommandError, match="parameter 'at' is a datetime"):
        cluster.run(db.write(["many", [["SELECT 1"], ["SELECT :at", {"at": aware}]]]))
    with pytest.raises(CommandError, match="parameter 1 is a datetime"):
        cluster.run(db.read(["query", "SELECT ?", [aware]]))


def test_the_advice_for_the_last_id_works_within_a_transaction(cluster):
    def insert(id):
        statements = [["INSERT INTO sale DEFAULT VALUES"], [f"INSERT INTO line VALUES ({id})"]]
        cluster.run(cluster.client().write(["many", statements]))

    with pytest.raises(CommandError, match=r"\(SELECT max\(id\) FROM the_table\)"):
        insert("last_insert_rowid()")
    for id in "(SELECT max(id) FROM sale)", "(SELECT max(id) FROM sale)", "'last_insert_rowid()'":
        insert(id)
    found = cluster.run(cluster.client().read(["query", "SELECT sale FROM line"]))
    assert found["rows"] == [[1], [2], ["last_insert_rowid()"]]
