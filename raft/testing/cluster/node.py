"""A node of a `SimCluster`, with simulated fsync delays and an auditor that follows its log."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import msgspec

from raft.errors import RaftError
from raft.formats.records import Kind, encode_registration, encode_version, session_id
from raft.node.requests.answers import error_of, nobody
from raft.node.requests.batches import Batch
from raft.numbering import OpenedSession
from raft.storage.memory import MemoryStorage
from raft.testing.cluster.auditor import Auditor
from raft.testing.cluster.whole_node import WholeNode
from raft.testing.cluster.wire import Wire
from raft.testing.watched import Watched

FAST_DISK_SECONDS = 0.002
"""The maximum duration of an fsync, unless the disk has been made slow."""

SWITCH_SECONDS = 1.0
"""How long a leader tries to commit a switch of the state machine version."""

_registered = msgspec.msgpack.Decoder(tuple[int, int, int, int]).decode


class SimNode(WholeNode):
    """A simulated node whose state machine is monitored for faults.

    Attributes:
        disk_seconds: the maximum duration of an fsync. A crash loses what has not been fsynced.
    """

    def __init__(
        self,
        wire: Wire[Any],
        id: str,
        machine: Watched,
        founders: tuple[str, ...],
        storage: MemoryStorage,
        auditor: Auditor,
        rng: random.Random,
        **settings: Any,
    ) -> None:
        self.auditor, self.disk_seconds = auditor, FAST_DISK_SECONDS
        self._rng, self._is_syncing = rng, False
        storage.automatic, storage.queued = False, self._queued
        super().__init__(wire, id, machine, founders, storage, rng=rng, **settings)

    def _queued(self) -> None:
        if not self._is_syncing:
            self._is_syncing = True
            self.world.callLater(self._rng.uniform(0, self.disk_seconds), self._sync)

    def _sync(self) -> None:
        self._is_syncing = False
        self.storage.complete()

    def turned(self) -> None:
        """Pass the newly applied entries to the auditor at the end of a turn."""
        super().turned()
        self.auditor.catch_up(self.applied, self.turn.log.cache.slice)

    def switch(self, version: int) -> None:
        """Append an entry that switches to the state machine `version`, without waiting for it.

        Repeating the call is harmless.
        """
        deadline = self.clock() + SWITCH_SECONDS
        self.pending.write(Batch([encode_version(version)], deadline, nobody, Kind.VERSION))

    def open_session(
        self, nonce: bytes, timeout: float, done: Callable[[OpenedSession | RaftError], object]
    ) -> None:
        """Open a session, and call `done` with the session or with the error."""

        def answer(result: Any) -> None:
            if isinstance(result, RaftError):
                done(result)
            elif result[0][0]:
                done(error_of(result[0]))
            else:
                index, timeout_us, results, results_bytes = _registered(result[0][1])
                seconds = timeout_us / 1_000_000
                done(OpenedSession(session_id(index, nonce), seconds, results, results_bytes))

        payload = encode_registration(nonce)
        batch = Batch([payload], self.clock() + timeout, nobody, Kind.REGISTER)
        batch.answer = answer
        self.pending.write(batch)
