"""Applies the rule of `enum_values` to a starting node, and to a backup before its restore.

A starting node has only its own copy of the history, which lacks the releases that it has missed.
So it checks twice. At its start it refuses what no missed release could explain. When it has caught
up with the cluster, it refuses the rest.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from raft.errors import BadConfiguration
from raft.internal_interfaces import DEVELOPMENT, JOB_CLASSES, JOB_ENUMS, TIMERS
from raft.objects.durable.queues.job_classes import (
    JobClasses,
    enums_of,
    pending_jobs,
    root_of,
    scalars_in,
)
from raft.objects.durable.queues.jobs import Jobs
from raft.objects.durable.schema import enum_values
from raft.objects.durable.schema.enum_values import History, Reuse, Use
from raft.objects.durable.schema.evolution import ENUMS, TIMER, recorded_in
from raft.objects.durable.serving.served import Served
from raft.objects.durable.state.store import TYPES, Store
from raft.objects.durable.timers.pending_timers import pending
from raft.objects.durable.values import keys, unpack
from raft.objects.durable.values.converters import report_once
from raft.objects.durable.values.specs import Recorded


class Stored(NamedTuple):
    """The state that a release must fit.

    Attributes:
        version: that of the class whose data this is.
        jobs: returns the queues, which may be slow, or None if they are unknown.
        types: the recorded types, if an unapplied entry has changed them.
        logged: what the unapplied entries write, by table and key.
    """

    store: Store
    version: int
    jobs: Callable[[], Jobs | None]
    types: bytes | None = None
    logged: dict[str, dict[bytes, bytes | None]] = {}  # noqa: RUF012

    def rows(self, table: str) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows of one of `CHECKED_TABLES`."""
        return pending(self.store[table], self.logged.get(table, {}))


class EnumCheck:
    """The checks of one node.

    Attributes:
        is_done: whether the release has passed the check against the cluster's present history.
        is_suspect: whether it has not, and does not fit the history that this node has started on.
    """

    def __init__(self, served: Served, job_classes: JobClasses) -> None:
        self._served, self._job_classes = served, job_classes
        self.is_done = self.is_suspect = False

    def check_start(self, stored: Stored, is_alone: bool) -> None:
        """Raise `BadConfiguration` if this release must not start, whatever the node has missed."""
        found = self._in_cluster(stored)
        if is_alone or not all(each.may_be_renamed for each in found):
            self._refuse(found)
        self.is_done = is_alone
        self.is_suspect = bool(found) and not is_alone

    def check_current(self, stored: Stored) -> None:
        """Raise `BadConfiguration` if this release does not fit the cluster's present state."""
        self._refuse(self._in_cluster(stored))
        self.is_done, self.is_suspect = True, False

    def backup_problem(self, stored: Stored) -> str:
        """Return why this release would misread a timer or job of a backup, or "".

        The callers of the release that has made the backup do not count, and the types of the
        rows are compared anyway.
        """
        found, _ = self._reuses(stored)
        held = {*_pending_values(stored)} if found else set()
        # A migration must convert the timers, or it fails.
        for _, row in stored.rows(TIMERS) if found and not self._migrates(stored) else ():
            name, given = unpack(unpack(row)[1])
            held.update((f"{name}({at})", it) for at in given for it in scalars_in(given[at]))
        return _text(each for each in found if _is_held(each, held))

    def needs_jobs(self, stored: Stored) -> bool:
        """Return whether `backup_problem` will ask for the queues."""
        return bool(self._reuses(stored)[0])

    def _migrates(self, stored: Stored) -> bool:
        return any(each > stored.version for each in self._served.plan.migrations)

    def _refuse(self, found: list[Reuse]) -> None:
        if not found:
            return
        if DEVELOPMENT in os.environ:
            report_once(f"A deployed node would refuse this code: {_text(found)}")
            return
        raise BadConfiguration(
            f"{self._served.plan.name} does not fit the stored data, which is unchanged. "
            + _text(found)
        )

    def _in_cluster(self, stored: Stored) -> list[Reuse]:
        found, inferred = self._reuses(stored)
        # An inferred history refuses a release only for a job that it would misread.
        held = {*_pending_values(stored)} if inferred else set()
        return [it for it in found if it.use.root not in inferred or _is_held(it, held)]

    def _reuses(self, stored: Stored) -> tuple[list[Reuse], set[str]]:
        """Return the reused values, and the roots of the jobs whose history is only inferred."""
        content, evolution = stored.types or stored.store[TYPES].get(b""), self._served.evolution
        recorded = recorded_in(content)
        history = enum_values.decoded(recorded.accepted.get(ENUMS, ()))
        if not history and not self._migrates(stored):
            history = _of_last_commands(recorded)
        of_jobs = {keys.decode(key): unpack(row) for key, row in stored.rows(JOB_ENUMS)}
        for entries in of_jobs.values():
            history |= enum_values.decoded(entries)
        uses = [it for it in evolution.enums if it.root not in evolution.unused.get(content, ())]
        uses += self._job_classes.plain_uses(of_jobs.items()).values()
        inferred = set()
        for (queue, tag), cls in self._job_classes.edited(stored.rows(JOB_CLASSES)).items():
            for use in enums_of(cls, queue, tag):
                uses.append(use)
                if use.place not in history and (members := _of_namesake(use, recorded)):
                    history[use.place] = members
                    inferred.add(use.root)
        return [*enum_values.reuses(history, uses)], inferred


def _of_last_commands(recorded: Recorded) -> History:
    """Return all that txraft 0.12 has recorded of calls: the arguments of the last commands."""
    roots = {
        f"{name.removeprefix(TIMER)}({at})": part.spec
        for name, spec in recorded.exact.items()
        if name.startswith(TIMER)
        for at, part in spec.fields.items()
    }
    return enum_values.with_uses({}, enum_values.uses_in(roots))


def _of_namesake(use: Use, recorded: Recorded) -> enum_values.Members:
    """Return the members that the enum of a job has had in rows or commands, if they conflict.

    txraft 0.12 has recorded no members for jobs. Several enums may have one name, so the job's
    enum counts as unchanged if any of them fits it.
    """
    specs = (each.spec for each in enum_values.uses_in(recorded.exact))
    found = [
        enum_values.members_of(each)
        for each in specs
        if each.name == use.spec.name and each.members.keys() & use.spec.members.keys()
    ]
    is_changed = found and all(any(enum_values.taken_values(it, use.spec)) for it in found)
    return found[0] if is_changed else []


def _is_held(reuse: Reuse, held: set[tuple[str, object]]) -> bool:
    """Return whether the timers or jobs of a root may hold the reused value."""
    values = (value for root, value in held if root == reuse.use.root)
    if reuse.use.spec.kind == "flag":
        return any(type(each) is int and each & int(reuse.value) for each in values)
    return reuse.value in map(repr, values)


def _pending_values(stored: Stored) -> Iterator[tuple[str, object]]:
    """Yield the root of each pending job with each scalar within that job."""
    if (jobs := stored.jobs()) is not None:
        queues = {
            keys.decode(key)[0] for at in (JOB_CLASSES, JOB_ENUMS) for key, _ in stored.rows(at)
        }
        for queue, tag, job in pending_jobs(jobs, queues):
            yield from ((root_of(queue, tag), each) for each in scalars_in(job))


def _text(found: Iterable[Reuse]) -> str:
    return ". ".join(dict.fromkeys(each.text for each in found))
