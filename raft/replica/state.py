"""All that a replica is at one index of the log, and its state when a process begins."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Final

from raft.clock import elapsed_seconds
from raft.codec import PLAIN, Codec
from raft.core.configuration import Configuration
from raft.errors import NodeFailed
from raft.formats.checkpoint import Checkpoint
from raft.formats.records import RecoveryNote
from raft.interfaces import (
    IBatchStateMachine,
    IEncodedStateMachine,
    IOnDiskStateMachine,
    IQuotaStateMachine,
    ISchemaStateMachine,
)
from raft.internal_interfaces import IClassMachine
from raft.replica.digest import Digest
from raft.replica.durable import MachineNotes, progress_of
from raft.replica.machine import CommandContext, adapted, give_back, take, verified_machine
from raft.replica.outcomes import Outcomes
from raft.replica.restoration import Restoration, RestorationState
from raft.replica.sessions import Sessions
from raft.replica.skips import Skips
from raft.replica.versions import Versions
from raft.replica.work import Work

SLICE_SECONDS: Final = 0.005
"""The longest time of one call of `Replica.apply`, unless said otherwise."""


class ReplicaState:
    """The machine, the sessions and the other state that the log has produced so far.

    Attributes:
        machine: the application's.
        versions: the machine's version in force; to be read only.
        skips: entries that are not executed; tell it which ones to expect.
        stops_on_error: whether every unforeseen exception of the machine stops the node.
        restorations: of backups; give it the log to read.
        sessions: the clients', as of the last entry applied; to be read only.
        last_applied: Figure 2's; 0 before the first entry.
        last_applied_term: the term of that entry.
        last_time_us: the cluster's time as of that entry, in microseconds.
        schemas: the machine again, if it has a schema; else None.
        class_machine: the machine again, if it runs a replicated class; else None.
        marked_index: the last entry that has asked for a checksum of the state, or 0.
        quota: the machine again, if it has a quota; else None.
        batching: the machine again, if it has a fast path for runs of commands; else None.
        encoded: the machine again, if it keeps values encoded; else None.
        is_restoring: whether `apply` has paused within a backup, so that the machine is between
            two states and must not be called.
        configuration: the members as of that entry.
        configuration_index: the index of that configuration's entry.
        recovery: the log's entry on a survivor of this cluster that went on alone, or None.
        copied_index: of the last snapshot of another server that replaced the state, or 0.
        revived_index: of the last entry applied here at which history was cut, or 0.
        is_diverged: whether the state is known to differ from the cluster's: until the
            node stops, nothing is applied or answered.
    """

    def __init__(
        self,
        machine: object,
        codec: Codec = PLAIN,
        *,
        seed: bytes = b"",
        clock: Callable[[], float] = elapsed_seconds,
        slice_seconds: float = SLICE_SECONDS,
    ) -> None:
        """Check the machine and begin before the first entry.

        Args:
            machine: provides `raft.interfaces.IStateMachine`, in its initial state.
            codec: of the application's commands and results.
            seed: the same on every server: the source of `Context.random`, with the
                index, until the first no-op of the log brings a better one.
            clock: monotonic seconds.
            slice_seconds: the longest time of one `apply`.

        Raises:
            BadConfiguration: the machine is none; names its class and what it lacks.
        """
        self.machine = machine = verified_machine(adapted(machine))
        self.schemas: ISchemaStateMachine | None = ISchemaStateMachine(machine, None)
        self.class_machine: IClassMachine | None = IClassMachine(machine, None)
        self.quota: IQuotaStateMachine | None = IQuotaStateMachine(machine, None)
        self.batching: IBatchStateMachine | None = (
            IBatchStateMachine(machine, None) if codec.keeps_nothing else None
        )
        self.encoded: IEncodedStateMachine | None = IEncodedStateMachine(machine, None)
        self._work = Work(clock)
        self.is_restoring = False
        self.versions = Versions.of(self.machine)
        self.codec = codec
        self._decode = codec.decode_trusted
        """Decodes the next command of the log."""
        self.last_applied = self.last_applied_term = self.last_time_us = 0
        self.configuration = Configuration()
        self.configuration_index = 0
        self.recovery: RecoveryNote | None = None
        self.copied_index = self.revived_index = self.marked_index = 0
        self.is_diverged = False
        self._clock = clock
        self._slice_seconds = slice_seconds
        self._context = CommandContext(seed)
        self.stops_on_error = bool(getattr(machine, "stop_on_error", False))
        self._outcomes = Outcomes(codec, self.stops_on_error)
        if self.class_machine is not None:
            self.class_machine.record_effects = self._outcomes.digest.changed
        self._ended: list[bytes] = []
        """The sessions that ended at the entry that is being applied, and why."""
        self.sessions = Sessions(self._session_ended)
        self.skips = Skips()
        self._notes = (
            MachineNotes(machine, self.sessions, self.skips)
            if IOnDiskStateMachine.providedBy(machine)
            else None
        )
        self._machine_name = str(getattr(machine, "machine_name", ""))
        self._machine_version = int(getattr(machine, "machine_version", 0))
        self.restorations = RestorationState(self._outcomes)
        self._failure: NodeFailed | None = None
        self._is_open = False

    @property
    def is_durable(self) -> bool:
        """Whether the machine is durable by itself."""
        return self._notes is not None

    @property
    def machine_version(self) -> int:
        """The version of the machine's state: the version in force, if it has any."""
        return self.versions.active if self.versions.has_any else self._machine_version

    @property
    def _readable_version(self) -> int:
        """The latest version of a state that the machine can take."""
        return self.versions.newest if self.versions.has_any else max(1, self._machine_version)

    @property
    def command_errors(self) -> int:
        """The number of commands that ended with an error, for metrics."""
        return self._outcomes.errors

    @property
    def digest(self) -> int:
        """A checksum (64 bits) of every record applied, every outcome, and the sessions.

        Servers with the same `last_applied` have the same digest, or one of them has
        diverged (or has a digest of another `origin`, see `raft.replica.digest`). Of the sessions
        it covers each end. Of the machine's state it covers what a replicated class has written.
        """
        digest = self._outcomes.digest
        return digest.value ^ (digest.records_crc << 32 | digest.records_crc)

    @property
    def rolling(self) -> Digest:
        """The digest that is compared with other servers; to be read only."""
        return self._outcomes.digest

    def checkpoint(self) -> Checkpoint | None:
        """Return what a replay up to the last applied entry must lead to, if that is known."""
        is_unsettled = self._failure is not None or self.is_restoring or self.is_diverged
        if is_unsettled or self.is_durable or not self.last_applied:
            return None
        digest, salt = self._outcomes.digest, self._context.seed
        value, effects = (
            sha256(b"%s%d" % (salt, each)).digest()[:8]
            for each in (digest.value, digest.local_effects)
        )
        entry = self.last_applied, self.last_applied_term, len(self.skips.done)
        return Checkpoint(*entry, digest.origin, value, digest.local_origin, effects)

    def _session_ended(self, reason: bytes, session: bytes) -> None:
        self._ended.append(b"%s %s" % (reason, session))
        if self._notes is not None:
            self._notes.ended.append(session)

    def open(self) -> None:
        """Go on from the state of a machine that is durable by itself; others begin empty.

        Call it once, before anything is applied or restored. Do not apply or restore what storage
        has up to `last_applied` again.

        Raises:
            BadConfiguration: the machine serves another replica, or holds the state of one.
            StateMachineFailed: the machine's state cannot be opened or read.
        """
        take(self.machine)
        self._is_open = True
        progress = self._notes.open(self._readable_version) if self._notes is not None else None
        if progress is not None:
            self.versions.resume(progress.active_version, "the machine's own state")
            self.last_applied = progress.last_applied
            self.last_applied_term = progress.last_applied_term
            self.last_time_us = progress.last_time_us
            self.configuration = progress.configuration
            self.configuration_index = progress.configuration_index
            noted = self._notes.digest_at(progress.last_applied) if self._notes else None
            value, origin = noted or (None, 0)
            self._outcomes.digest.resume(progress.last_applied, progress.records_crc, value, origin)
            self._context.seed = progress.seed
            self.recovery = progress.recovery
            if progress.restoration is not None:
                self.restorations.current = Restoration(*progress.restoration)

    def close(self) -> None:
        """Close a machine that is durable by itself. Call nothing after that but `open`."""
        if self._notes is not None:
            self._notes.machine.close()
        if self._is_open and (self.is_durable or not self.last_applied):
            give_back(self.machine)
        self._is_open = False

    def _commit(self, notes: MachineNotes) -> None:
        current, digest = self.restorations.current, self._outcomes.digest
        notes.commit(
            progress_of(
                (self.last_applied, self.last_applied_term, self.last_time_us),
                (self.configuration, self.configuration_index),
                (digest.records_crc, 0),
                self._context.seed,
                self.sessions.limits,
                (self.machine_version, self.versions.active),
                None if current is None else (current.id, current.first_index, current.size_bytes),
                self.recovery,
            ),
            (digest.value, digest.origin),
        )
