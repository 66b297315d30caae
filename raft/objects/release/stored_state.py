"""The checks of a starting node, applied to a copy of a running cluster's state."""

from __future__ import annotations

from collections.abc import Iterator

from raft.errors import BadConfiguration, Refused, cause_of
from raft.formats.backup_file import BackupMeta
from raft.internal_interfaces import CHECKED_TABLES, LogFacts
from raft.objects.durable.machine import FORMAT, DurableMachine
from raft.replica.backups import machine_chunks


def refusal_of_nodes(
    instance: object, meta: BackupMeta, content: Iterator[bytes], is_alone: bool
) -> str:
    """Return why a node would not start with `instance` on the state in a backup, or "".

    `is_alone` says that the cluster has one member.

    Raises:
        Refused: this release of txraft cannot judge that state.
    """
    machine = DurableMachine(instance)
    if meta.machine != machine.machine_name or meta.machine_version < FORMAT:
        raise Refused("the cluster runs no Durable class; give the address of this service's nodes")
    if meta.machine_version > machine.machine_version:
        raise Refused("the cluster runs a later release of txraft; install that one here")
    machine.active_version = meta.machine_version - FORMAT + 1
    try:
        machine.restore(machine_chunks(content))
        log = LogFacts({each: {} for each in CHECKED_TABLES}, lambda: machine, is_alone)
        machine.check_types(None, machine.active_schema, log)
        machine.check_enums()
    except BadConfiguration as error:
        return cause_of(error)
    return ""
