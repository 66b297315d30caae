"""The date stays right through restores, and its correction cancels none."""

from __future__ import annotations

from datetime import timedelta

import pytest
from twisted.internet.defer import Deferred

from raft.errors import WouldReplace
from raft.formats.backup_file import BackupReader, chunks
from tests.node.deployment import Deployment
from tests.node.log.test_dates import SOON, Diary

YEAR_US = 365 * 86_400_000_000


@pytest.fixture
def backup(tmp_path):
    """A backup of a cluster that has run for a year."""
    with Deployment(Diary) as cluster:
        cluster.write(None)
        cluster.nodes[cluster.leader].turn.log.encoding.advance_to(YEAR_US)
        cluster.write(None)
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
    return tmp_path / "backup"


def begin(node, backup, replace=True):
    """Send only the first chunk of `backup` to `node`."""
    with BackupReader.open(str(backup), None) as reader:
        node.components.frontend.restorations.begin(bytes(16), reader.meta_bytes, replace)
        chunk = next(chunks(reader, 4))
    return Deferred.fromCoroutine(
        node.components.frontend.restorations.chunk(bytes(16), 0, chunk, 10)
    )


def error_of_the_date(cluster):
    return cluster.run(cluster.client().write(None)) - cluster.date.timestamp()


def new_leader(cluster):
    """Return the next leader before it has applied an entry of its term."""
    cluster.until(lambda: cluster.leader)
    node = cluster.nodes[cluster.leader]
    assert node.replica.last_applied_term < node.context.server.current_term
    return node


def test_the_date_is_right_during_a_second_restore(backup):
    with Deployment(Diary) as cluster:
        cluster.run(cluster.caller.restore(backup))
        cluster.run(begin(cluster.nodes[cluster.leader], backup))
        assert error_of_the_date(cluster) == SOON


def test_the_date_is_right_if_a_new_leader_has_yet_to_apply_the_first_restore(backup):
    with Deployment(Diary) as cluster:
        cluster.write(None)
        former = cluster.leader
        cluster.run(cluster.nodes[former].restore(str(backup), replace=True))
        cluster.crash(former)
        node = new_leader(cluster)
        assert node.replica.last_time_us < YEAR_US
        cluster.run(begin(node, backup))
        assert node.replica.last_time_us > YEAR_US
        assert error_of_the_date(cluster) == SOON


def test_a_restore_has_the_date_of_a_clock_that_was_set_since_the_last_write(backup):
    with Deployment(Diary) as cluster:
        cluster.write(None)
        cluster.date += timedelta(days=1)
        cluster.run(cluster.caller.restore(backup, replace=True))
        assert cluster.read(None)[-1] - cluster.date.timestamp() == SOON


def test_a_clock_that_is_set_while_the_first_chunk_is_in_flight_cancels_no_restore(backup):
    with Deployment(Diary) as cluster:
        cluster.write(None)
        node = cluster.nodes[cluster.leader]
        sent = begin(node, backup)
        cluster.until(lambda: node.components.pending.writes.appended)
        cluster.date += timedelta(seconds=1)
        cluster.run(node.write(None))
        cluster.run(sent)
        assert node.replica.restorations.current is not None


def test_a_new_leader_guards_the_commands_that_it_has_yet_to_apply(backup):
    with Deployment(Diary) as cluster:
        cluster.run(cluster.nodes[cluster.leader].write(None))
        cluster.crash(cluster.leader)
        node = new_leader(cluster)
        assert not node.replica.machine.dates
        with pytest.raises(WouldReplace):
            begin(node, backup, replace=False)


def test_the_date_is_right_while_a_new_leader_waits_to_append_a_first_chunk(backup):
    with Deployment(Diary) as cluster:
        cluster.write(None)
        former = cluster.leader
        cluster.run(cluster.nodes[former].restore(str(backup), replace=True))
        cluster.crash(former)
        node, dates = new_leader(cluster), []
        begin(node, backup)
        for _ in range(40):
            node.write(None).addCallback(dates.append)
            cluster.advance(0.0005)
        cluster.until(lambda: len(dates) == 40)
        assert max(dates) - cluster.date.timestamp() == SOON
