"""Disaster recovery: inspecting the directories of stopped nodes, and recovering from a survivor.

When a majority of a cluster's voters is permanently lost, no node can know what was committed. The
best option is to continue with the survivor that has the most up-to-date log, as a one-node cluster
with a new id. The id must change because the missing members may return one day, and must not be
taken for members of the recovered cluster [RULES M7-M9]. Entries that only they had are lost.

All functions block. A directory is locked while it is read, so that of a running node is refused.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from attrs import evolve, frozen

from raft.core.configuration import Configuration, Member
from raft.core.outputs import HardState
from raft.errors import BadConfiguration, RaftError, StorageDamaged
from raft.formats.records import (
    Kind,
    RecoveryNote,
    decode,
    decode_recovery,
    encode,
    encode_configuration,
    encode_recovery,
)
from raft.interfaces import Recovered
from raft.security.keys import NO_KEYS, Keyring
from raft.storage.directory import rewriting, survivor
from raft.storage.directory.data_directory import DataDirectory, DirectoryIdentity, encode_identity
from raft.storage.directory.divergence import DIVERGED_NAME, Divergence, read_divergence
from raft.storage.directory.survivor import PendingRecovery
from raft.storage.files import Files, RealFiles, failure
from raft.storage.readonly import ReadOnlyFiles, UnwritableFiles
from raft.storage.repair.execution import DONE, FETCHING, Repair, load
from raft.storage.repair.plan import plan as plan_repair
from raft.storage.repair.salvage import Salvaged, salvage
from raft.storage.wal.log import WriteAheadLog

READ_BYTES = 1 << 20
SUFFIX = "+"
"""The separator between a cluster's original id and the suffix that a recovery adds."""


def first_id(cluster_id: str) -> str:
    """Return the id that a cluster had before any recovery."""
    return cluster_id.partition(SUFFIX)[0]


@frozen
class DirectorySummary:
    """A summary of the content of one data directory.

    Attributes:
        path: the directory's path.
        identity: the owner of the directory.
        hard_state: the last term that it knows, and its vote.
        first_index: the first index in the log; earlier entries are in the snapshot.
        last_index: the last index in the log.
        last_term: the term of that entry.
        committed: entries up to this one are certainly committed; later ones may be.
        snapshot_index: the last index that the snapshot covers, or 0 without a snapshot.
        time_us: the cluster's time at the last entry, in microseconds.
        configuration: the latest configuration in the log, committed or not.
        configuration_index: the index of its entry.
        recoveries: the cluster's earlier recoveries that are still in the log, oldest first.
        is_pending: whether a recovery was interrupted here. The next start finishes it.
        divergence: the record that the node's state differs from the cluster's, or None.
        lost: the (term, index) at which the log ended before it was damaged, while the repair is
            still fetching entries; otherwise zeros.
    """

    path: str
    identity: DirectoryIdentity
    hard_state: HardState
    first_index: int
    last_index: int
    last_term: int
    committed: int
    snapshot_index: int
    time_us: int
    configuration: Configuration
    configuration_index: int
    recoveries: tuple[RecoveryNote, ...] = ()
    is_pending: bool = False
    divergence: Divergence | None = None
    lost: tuple[int, int] = (0, 0)

    @property
    def reached(self) -> tuple[int, int]:
        """The (term, index) of the log's last entry, by which elections compare [RULES E2]."""
        return self.last_term, self.last_index

    @property
    def is_repairing(self) -> bool:
        """Whether the log is still being repaired, so the node will not campaign [RULES D1]."""
        return self.lost > self.reached


@frozen
class RecoveryPlan:
    """The steps of a recovery, and the state of the directory for which they were planned.

    Attributes:
        summary: the summary of the survivor's directory.
        configuration: the new membership, which is the survivor alone.
        note: the payload of the entry that records the recovery in the log.
        term: the term of the new entries.
    """

    summary: DirectorySummary
    configuration: Configuration
    note: RecoveryNote
    term: int

    @property
    def records(self) -> bytes:
        """The encoded entries to append: the recovery entry, then the new configuration."""
        start, time_us = self.summary.last_index + 1, self.summary.time_us
        return encode(
            start, self.term, time_us, Kind.RECOVERY, encode_recovery(self.note)
        ) + encode(
            start + 1,
            self.term,
            time_us,
            Kind.CONFIGURATION,
            encode_configuration(self.configuration),
        )


def inspect_directory(path: str, keys: Keyring = NO_KEYS) -> DirectorySummary:
    """Summarize the data directory `path`, changing nothing in it but the lock file.

    Raises:
        BadConfiguration: `path` is not a data directory, belongs to another user, is in use, or has
            an interrupted repair.
        StorageDamaged: its content cannot be read.
    """
    with claimed(path, keys) as directory:
        return inspect_locked(directory.path, directory.identity, directory.files)


@contextmanager
def claimed(
    path: str, keys: Keyring = NO_KEYS, read_only: bool = False, converts: bool = False
) -> Iterator[DataDirectory]:
    """Lock the data directory `path` for a `with` block. `read_only` writes no lock file."""
    files = ReadOnlyFiles(UnwritableFiles(keys)) if read_only else RealFiles(keys)
    directory = DataDirectory.claim(path, files, shared=read_only, converts=converts)
    try:
        if rewriting.PENDING_NAME in directory.files.names(directory.path):
            raise BadConfiguration(f"{path}: `raft keys rewrite` was interrupted; run it again")
        yield directory
    except OSError as error:
        raise failure(path, error, "reading the data directory") from error
    finally:
        directory.release()


def inspect_locked(path: str, identity: DirectoryIdentity, files: Files) -> DirectorySummary:
    """Return the `DirectorySummary` of a data directory that the caller has already locked."""
    reading = ReadOnlyFiles(files)
    if not any(name.endswith(".wal") for name in reading.names(path)):
        raise BadConfiguration(f"{path} has no log: there is nothing to recover in it")
    repair = load(files, path)
    if repair is not None and repair.state not in (FETCHING, DONE):
        # Until the repair is finished, the log may lack the node's term and vote.
        raise BadConfiguration(
            f"{path}: a repair of the log was begun; start the node once to finish it"
        )
    log = WriteAheadLog(path, files=reading, incarnation=identity.incarnation)
    found = log.recover()
    try:
        recoveries = tuple(_recoveries(log, found))
    finally:
        log.stop()
    return evolve(
        _summary_of(path, identity, found),
        recoveries=recoveries,
        is_pending=survivor.is_pending(files, path),
        divergence=read_divergence(files, path),
        lost=repair.last if repair is not None and repair.state == FETCHING else (0, 0),
    )


def _summary_of(path: str, identity: DirectoryIdentity, found: Recovered) -> DirectorySummary:
    snapshot = found.snapshot
    last_index, last_term = found.first_index - 1, found.prev_term
    if found.runs:
        last_index, last_term = found.runs[-1].end - 1, found.runs[-1].term
    configuration, configuration_index = Configuration(), 0
    if snapshot is not None:
        configuration = snapshot.configuration
        configuration_index = snapshot.configuration_index
    if found.configurations and found.configurations[-1][0] > configuration_index:
        configuration_index, configuration = found.configurations[-1]
    return DirectorySummary(
        path,
        identity,
        found.hard_state,
        found.first_index,
        last_index,
        last_term,
        snapshot.index if snapshot else 0,
        snapshot.index if snapshot else 0,
        found.last_time_us,
        configuration,
        configuration_index,
    )


def _recoveries(log: WriteAheadLog, found: Recovered) -> Iterator[RecoveryNote]:
    index = found.first_index
    end = found.runs[-1].end if found.runs else index
    while index < end:
        index, records = log.read(index, end, READ_BYTES)
        for record in decode(records):
            if record.kind == Kind.RECOVERY:
                yield decode_recovery(record.payload)


def plan(
    chosen: DirectorySummary,
    others: Sequence[DirectorySummary] = (),
    *,
    peer_address: str = "",
    client_address: str = "",
    command: str = "",
    force: bool = False,
) -> RecoveryPlan:
    """Return what recovering `chosen` would do; `others` are the other survivors.

    Args:
        chosen: the survivor that becomes the sole member.
        others: all other survivors.
        peer_address: its new peer address, if that changes.
        client_address: its new client address, if that changes.
        command: the operator's command line, for the log.
        force: allow it even if the survivors are a majority, or `chosen` is not a member.

    Raises:
        BadConfiguration: `chosen` must not be recovered. The message gives reason and remedy.
    """
    me, mine = chosen.identity, chosen.path
    _check_chosen(chosen)
    for other in others:
        _check_other(chosen, other)
    known = chosen.configuration.member(me.server_id)
    left = {me.server_id, *(other.identity.server_id for other in others)}
    if not force:
        if known is None:
            raise BadConfiguration(
                f"{mine}: node {me.server_id} is not a member of its cluster: it was removed, or "
                "never added; recover another one, or use --force"
            )
        if would_elect(chosen, [chosen, *others]):
            raise BadConfiguration(
                f"{', '.join(sorted(left))} are a majority of the voters: no recovery is needed; "
                "start them as they are, and they elect a leader without any loss (or use "
                "--force)"
            )
    before = known or Member(me.server_id)
    member = Member(
        me.server_id,
        me.incarnation,
        peer_address or before.peer_address,
        client_address or before.client_address,
    )
    note = RecoveryNote(
        f"{first_id(me.cluster_id)}{SUFFIX}{secrets.token_hex(4)}",
        me.cluster_id,
        int(time.time()),
        command,
        encode_configuration(chosen.configuration),
    )
    # Use a new term, so that no vote or leader's entry of the unfinished term can reappear.
    term = max(chosen.hard_state.current_term, chosen.last_term) + 1
    return RecoveryPlan(chosen, Configuration((member,)), note, term)


def would_elect(chosen: DirectorySummary, survivors: Sequence[DirectorySummary]) -> bool:
    """Return whether the survivors could elect a leader if they were simply started.

    A node that lost part of its log does not campaign, and votes only for logs that have that part.
    One that has diverged does not vote, nor one whose directory was wiped.
    """
    known = {each.id: each.incarnation for each in chosen.configuration.members}
    survivors = [
        each
        for each in survivors
        if known.get(each.identity.server_id) in ("", each.identity.incarnation)
        if each.divergence is None
    ]
    whole = [each.reached for each in survivors if not each.is_repairing]
    voters = {
        each.identity.server_id for each in survivors if each.lost <= max(whole, default=(0, 0))
    }
    return bool(whole) and chosen.configuration.majority(voters)


def _check_chosen(chosen: DirectorySummary) -> None:
    path = chosen.path
    if chosen.is_pending:
        raise BadConfiguration(f"{path}: a recovery was begun; start the node to finish it")
    if chosen.divergence is not None:
        raise BadConfiguration(
            f"{path}: the state of this node has diverged, since entry {chosen.divergence.index}, "
            "so it would refuse to serve; recover another one. If none is left and you accept a "
            f"state that may be wrong, remove the file {DIVERGED_NAME!r} there"
        )
    if not chosen.configuration.members:
        raise BadConfiguration(f"{path} records no members: its node belongs to no cluster yet")


def _check_other(chosen: DirectorySummary, other: DirectorySummary) -> None:
    mine, theirs = chosen.identity, other.identity
    if first_id(theirs.cluster_id) != first_id(mine.cluster_id):
        raise BadConfiguration(
            f"{other.path} belongs to cluster {theirs.cluster_id!r}, {chosen.path} to "
            f"{mine.cluster_id!r}: name the directories of one cluster"
        )
    if theirs.cluster_id != mine.cluster_id:
        raise BadConfiguration(
            f"{other.path} belongs to cluster {theirs.cluster_id}, {chosen.path} to "
            f"{mine.cluster_id}: one of the two was recovered before; continue with that cluster"
        )
    if theirs.server_id == mine.server_id:
        raise BadConfiguration(
            f"{other.path} and {chosen.path} both belong to node {mine.server_id}: one is a copy; "
            "name each survivor once"
        )
    if other.is_pending:
        raise BadConfiguration(
            f"{other.path}: a recovery was begun there, and {theirs.server_id} becomes a one-node "
            "cluster at its next start; start it, and let the others join"
        )
    if other.reached > chosen.reached:
        raise BadConfiguration(
            f"{chosen.path} ends with entry {chosen.last_index} of term {chosen.last_term}, but "
            f"{other.path} with entry {other.last_index} of term {other.last_term}: recover that "
            "one, or the entries that only it has will be lost"
        )


def recover(intended: RecoveryPlan, keys: Keyring = NO_KEYS) -> None:
    """Carry out a plan, which makes the survivor a one-node cluster.

    A crash leaves the directory in either its old or its new state. The node's next start completes
    any remaining steps.

    Raises:
        BadConfiguration: the directory has changed since it was inspected, or its node is running.
        StorageDamaged, StorageFailed, StorageFull: the files could not be read or written.
    """
    with claimed(intended.summary.path) as directory:
        try:
            carry_out(intended, directory.path, directory.identity, RealFiles(keys))
        except OSError as error:
            raise failure(directory.path, error, "writing the recovery") from error


def carry_out(intended: RecoveryPlan, path: str, identity: DirectoryIdentity, files: Files) -> None:
    """Carry out the recovery `intended` in a data directory that the caller has locked."""
    if inspect_locked(path, identity, files) != intended.summary:
        raise BadConfiguration(
            f"{path} has changed since the recovery was planned; run the recovery again"
        )
    renamed = evolve(identity, cluster_id=intended.note.cluster_id)
    pending = PendingRecovery(
        int(identity.incarnation, 16),
        intended.term,
        intended.summary.last_index + 1,
        encode_identity(renamed),
        intended.records,
    )
    survivor.begin(files, path, pending)
    survivor.finish(files, path)


@frozen
class Wreck:
    """The readable content of a damaged data directory.

    Attributes:
        identity: the owner of the directory.
        error: the damage that keeps its node from starting.
        salvaged: the readable parts of the log, on both sides of the damage.
        helpless: why the other nodes cannot repair it; empty if they can.
    """

    identity: DirectoryIdentity
    error: StorageDamaged
    salvaged: Salvaged
    helpless: str = ""


def wreck(path: str, error: StorageDamaged, keys: Keyring = NO_KEYS) -> Wreck:
    """Inspect a data directory whose reading has failed with `error`, changing nothing in it.

    Raises what `inspect_directory` raises if the directory cannot be inspected at all.
    """
    files = RealFiles(keys)
    with claimed(path) as directory:
        identity = directory.identity
        salvaged = salvage(ReadOnlyFiles(files), directory.path, int(identity.incarnation, 16))
        helpless = ""
        try:
            before = _startable(directory.path, files, error)
            plan_repair(
                files, directory.path, identity.incarnation, identity.server_id, before, error
            )
        except RaftError as refused:
            helpless = str(refused.args[-1])
    return Wreck(identity, error, salvaged, helpless)


def _startable(path: str, files: Files, error: StorageDamaged) -> Repair | None:
    """Return the latest repair; raise if startup would fail on something other than the log."""
    if survivor.is_pending(files, path):
        # Startup finishes a pending recovery before any repair, and would fail at that step.
        raise error
    read_divergence(files, path)
    return load(files, path)


def look(
    paths: Sequence[str], keys: Keyring = NO_KEYS
) -> Iterator[tuple[str, DirectorySummary | Wreck | RaftError]]:
    """Yield each path with its summary, its `Wreck` if it is damaged, or else the error."""
    for path in paths:
        found: DirectorySummary | Wreck | RaftError
        try:
            try:
                found = inspect_directory(path, keys)
            except StorageDamaged as error:
                found = wreck(path, error, keys)
        except RaftError as error:
            found = error
        yield os.path.abspath(path), found
