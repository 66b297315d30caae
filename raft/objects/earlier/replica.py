"""Applies entries as a node of a former base class did, up to the switch to `Durable`."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any, cast

from msgspec.structs import replace

from raft.codec import DECODE_ERRORS
from raft.errors import RaftError, ResultDropped
from raft.formats.records import decode_schema
from raft.internal_interfaces import SwitchFailed
from raft.objects.durable.machine import schema_of
from raft.objects.durable.state.store import Head, Opened, Store
from raft.objects.earlier.conversion import converting
from raft.objects.earlier.coordinated_machine import CoordinatedMachine
from raft.objects.earlier.detection import is_former_schema
from raft.objects.earlier.machine import ObjectMachine
from raft.objects.earlier.plan import TIMER_FIELDS
from raft.replica import Replica, Result
from raft.replica.digest import EFFECTS_FORMAT
from raft.replica.error_facts import encoded_error
from raft.replica.schemas import fingerprint
from raft.replica.snapshot_format import Header
from raft.replica.state_transfer import StateTransfer


class _FormerTransfer(StateTransfer):
    """Restores the snapshots of a former base class, and takes those of `Durable`."""

    @property
    def engine(self) -> CoordinatedMachine:
        return cast("CoordinatedMachine", self._replica.machine)

    @property
    def readable_version(self) -> int:
        """See `StateTransfer`."""
        return 2

    def _own_chunks(self) -> Iterator[bytes]:
        engine, store = self.engine, Store()
        if engine.active_schema:
            opened = Opened.of(ObjectMachine.snapshot(engine))
            for _ in converting(engine.active_schema, opened.slices, store):
                pass
        head = Head(schema_of(engine.active.version), engine.revision, engine.history)
        return chain(store.snapshot(head), engine.coordination.snapshot())

    def _resume_digest(self, index: int, header: Header) -> None:
        super()._resume_digest(index, header)
        if EFFECTS_FORMAT not in header.digests:
            self.engine.assume_format_1()

    def revive(self, index: int, term: int, time_us: int) -> None:
        """See `StateTransfer`."""
        if (backup_us := self._backup_time_us) is not None:
            context = self._context
            context.index, context.term, context.time_us = index, term, time_us
            self.engine.backup_restored((time_us - backup_us) / 1e6, context)
        super().revive(index, term, time_us)


class FormerReplica(Replica):
    """Once it `has_switched`, it applies nothing more, and its snapshot is that of `Durable`."""

    has_switched = False
    _transfer_class = _FormerTransfer

    def __init__(self, instance: Any) -> None:
        """Take an object of the application's class, whose base class is `Durable` by now."""
        self.engine = CoordinatedMachine(instance)
        super().__init__(self.engine)
        self.engine.record_effects = self.rolling.changed

    @property
    def machine_version(self) -> int:
        """See `Replica`."""
        return 3 if self.has_switched else self.engine.active_format

    def last_schemas(self) -> Iterator[bytes]:
        """Yield the schemas that lead to `Durable`. They run no migration, and erase no field."""
        engine = self.engine
        if engine.active_schema and engine.active.format == 1:
            schema = engine.plan.abilities.without(TIMER_FIELDS)
            yield replace(schema, version=engine.active.version, migrations=()).encode()
        yield schema_of(engine.active.version)

    def _switch(self, payload: bytes) -> bool:
        (replaced, schema), engine = decode_schema(payload), self.engine
        if replaced != fingerprint(engine.active_schema):
            return False
        if not is_former_schema(schema):
            if engine.active_schema and not engine.has_coordination:
                engine.begin_coordination(self._context)
            self.has_switched = self._slice_ends = True
        elif replaced and engine.ignores_schema(schema):
            return False
        else:
            engine.switch_to(schema, self._context)
        return True

    def _learn(self, kind: int, index: int, payload: bytes) -> Result:
        try:
            return super()._learn(kind, index, payload)
        except SwitchFailed:
            # Such a switch counts as skipped.
            self.skips.done.add(index)
            return self.skips.refused(self._outcomes, index)

    def _too_old(self, error: RaftError, index: int) -> Result:
        if type(error) is ResultDropped and self.engine.active_format > 1:
            return encoded_error(error)
        return super()._too_old(error, index)

    def _handles_skip(self, payload: bytes) -> bool:
        try:
            return self.engine.skipped(self._decode(payload), self._context)
        except DECODE_ERRORS:
            return False
