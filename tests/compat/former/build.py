"""Makes `cases.xz`: data of `Replicated` and `Coordinated` classes, as txraft 0.10.0 stores it.

With HERE for this directory, and in a checkout of 0.10.0:

    mkdir traces built; export RAFT_TRACES=traces PYTHONPATH=.:HERE
    pytest -p tracing tests/objects tests/node; pytest -p tracing --noconftest HERE/further.py
    python HERE/build.py traces built

Then, in this checkout, `python -m tests.compat.former.choose built` tests and chooses the cases.

A case has the source of its class with `Durable` as the base, and:

    directory  the files of a one-node cluster whose log has the entries of a trace
    backup     a backup of that cluster
    switched   the snapshot that 0.10.0 makes after its switch to `Durable` in the log
    restored   the state of the `Durable` class after a restore of the backup by 0.10.0

The last two are None where 0.10.0 has no such state. The file `checkpoint` always has the digest.
"""

from __future__ import annotations

import re
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from unittest.mock import patch

import msgspec
from msgspec.structs import replace

from raft.core.configuration import Configuration, Member
from raft.core.outputs import HardState
from raft.errors import BadConfiguration
from raft.formats import backup_file, records
from raft.formats.records import Kind
from raft.interfaces import SnapshotMeta
from raft.objects.durable.machine import schema_of
from raft.replica import Replica
from raft.replica.backups import machine_chunks
from raft.replica.schemas import switch_payload
from raft.replica.snapshot_format import Header, wrap
from raft.storage import snapshots
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.wal.recovery import LogRecovery
from raft.storage.wal.writer import MarkSave

ALONE = Configuration((Member("n1"),))
NOW_US = 1_800_000_000_000_000
"""The date of the switch."""


def load(source):
    module = sys.modules[name] = ModuleType(name := f"former{len(sys.modules)}")
    exec(compile(source, name, "exec", dont_inherit=True), vars(module))
    return module


def no_op(time_us):
    return Kind.NO_OP, records.NO_OP_PAYLOAD.pack(bytes(16), NOW_US - time_us)


def log_of(trace, kind):
    """Return the snapshot and the entries of a trace, after which one node is the only voter."""
    snapshot, log, more = None, list(records.decode(trace["entries"])), []
    if trace["snapshot"]:
        snapshot = snapshots.decode_meta(trace["snapshot"][0]), trace["snapshot"][1]
    if calls := trace["calls"]:
        schema, machine = b"", Replica(kind()).machine
        if calls[0][0] == "state":
            machine.restore(iter([state := calls.pop(0)[1]]))
            schema, header = machine.active_schema, Header(0, 0, digests={2: (0, 0), 3: (0, 0)})
            meta = SnapshotMeta(1, 1, ALONE, 1, 0, "objects", machine.active_format)
            snapshot = meta, b"".join(wrap(header, [state]))
        # A session keeps each result with its details, which the digest lacks.
        session = records.session_id(3 if snapshot else 2, bytes(8))
        more = [no_op(0), (Kind.REGISTER, records.encode_registration(bytes(8)))]
        for number, (verb, payload) in enumerate(calls, 1):
            if verb == "schema":
                machine.active_schema, schema = schema, payload
                more.append((Kind.SCHEMA, switch_payload(machine, payload)))
            else:
                head = session + number.to_bytes(8, "little") + bytes(8)
                more.append((Kind.SESSION_COMMAND, head + payload))
    more.append((Kind.CONFIGURATION, records.encode_configuration(ALONE)))
    last = log[-1] if log else snapshot[0] if snapshot else SnapshotMeta(0, 1, ALONE, 0, 0)
    for index, entry in enumerate(more, last.index + 1):
        log.append(records.Record(index, last.term, last.time_us, *entry))
    return snapshot, log


def encoded(log):
    return b"".join(
        records.encode(it.index, it.term, it.time_us, it.kind, it.payload) for it in log
    )


def replayed(kind, snapshot, log, last=sys.maxsize):
    replica = Replica(kind())
    if snapshot:
        replica.restore(snapshot[0], [snapshot[1]])
    elif replica.chain:
        # A starting node does this when it finds a former schema in its log.
        replica.machine._begin_old()
    replica.restorations.read = lambda start, end, _: (
        end,
        encoded(it for it in log if start <= it.index < end),
    )
    for each in log:
        if each.kind == Kind.SKIP and records.decode_skip(each.payload) > replica.last_applied:
            replica.skips.expect(records.decode_skip(each.payload))
    for each in log:
        while replica.last_applied < each.index <= last:
            replica.apply(encoded([each]))
    return replica


def snapshot_of(replica):
    meta, chunks = replica.snapshot()
    return meta, b"".join(chunks)


def switched(replica, kind):
    """Apply the entries with which the next leader would switch to `Durable`."""

    def append(*entry):
        replica.apply(records.encode(replica.last_applied + 1, term, replica.last_time_us, *entry))

    machine, term = replica.machine, replica.last_applied_term + 1
    append(*no_op(replica.last_time_us))
    if (old := machine.old) is not None:
        version = old.active.version
        if old.active_schema and old.active.format == 1:
            schema = replace(Replica(kind()).machine.plan.abilities, version=version, migrations=())
            append(Kind.SCHEMA, switch_payload(machine, schema.encode()))
        append(Kind.SCHEMA, switch_payload(machine, schema_of(version)))
    return snapshot_of(replica)


def restored(durable, backup):
    machine = Replica(durable()).machine
    for _ in machine.restoring_backup(machine_chunks(iter([backup]))):
        pass
    return b"".join(machine.snapshot())


def files_of(snapshot, log, replica, home):
    """Return the files of a data directory and a backup."""
    directory = DataDirectory.open(str(home / "n1"), "n1", "test")
    place, owner = (directory.files, directory.path), int(directory.identity.incarnation, 16)
    writer = LogRecovery(*place, 1 << 15, owner).run()
    writer.write([(1, HardState(replica.last_applied_term), None, 1, 1, b"")])
    if snapshot:
        meta, content = snapshot
        file = snapshots.SnapshotFiles(*place, owner, print).create(meta)
        file.write(content)
        file.commit()
        writer.write_mark(MarkSave(1, meta.index, meta.term, False, meta.index + 1))
    writer.write([(1, None, None, log[0].index, log[-1].index + 1, encoded(log))])
    writer.close()
    directory.write_checkpoint(replica.checkpoint(), False)
    directory.release()
    (home / "n1" / "lock").unlink()
    meta, content = snapshot_of(replica)
    about = "test", meta.index, meta.term, meta.time_us, meta.machine, meta.machine_version
    path = home / "backup"
    file = backup_file.BackupWriter.open(
        str(path), backup_file.encode_meta(backup_file.BackupMeta(*about))
    )
    file.write(content)
    file.commit()
    return {it.name: it.read_bytes() for it in (home / "n1").iterdir()}, path.read_bytes()


def case_of(trace, has_snapshot):
    source = re.sub(r"\b(Replicated|Coordinated)\b", "Durable", trace["source"])
    kind, durable = (getattr(load(it), trace["class"]) for it in (trace["source"], source))
    snapshot, log = log_of({**trace, "calls": [*trace["calls"]]}, kind)
    if has_snapshot:
        index = log[len(log) * 2 // 3 - 1].index
        snapshot = snapshot_of(replayed(kind, snapshot, log, index))
        log = [each for each in log if each.index > index]
        if snapshot[0].machine_version > 2:
            raise ValueError("the snapshot is from after the switch")
    replica = replayed(kind, snapshot, log)
    kinds = {each.kind for each in log}
    if not (snapshot or kinds & {Kind.SCHEMA, Kind.SESSION_COMMAND}):
        raise ValueError("there is nothing to convert")
    case = {"source": source, "class": trace["class"], "switched": None, "restored": None}
    with tempfile.TemporaryDirectory() as home:
        case["directory"], case["backup"] = files_of(snapshot, log, replica, Path(home))
    version, last = replica.machine_version, snapshot_of(replica)
    if not replica.machine.active_schema:
        # Only the digest is compared, because no rows count before the first schema.
        return case
    # A class that `Durable` refuses has only the digest in its checkpoint. The guard of a retired
    # field makes 0.10.0 fail under that base class, and the switch runs no command.
    with suppress(BadConfiguration), patch("raft.objects.frozen.state.guard"):
        meta, content = switched(replayed(durable, last, []), kind)
        case["switched"] = snapshots.encode_meta(meta), content
        if version < 3:
            # A backup of format 1 must pass through format 2, as the log does.
            case["restored"] = restored(durable, last[1] if version == 2 else content)
    return case


def main(traces, built):
    for path in sorted(Path(traces).iterdir()):
        trace = msgspec.msgpack.decode(path.read_bytes())
        for name, has_snapshot in (path.name, False), (f"{path.name}-snapshot", True):
            try:
                Path(built, name).write_bytes(msgspec.msgpack.encode(case_of(trace, has_snapshot)))
            except Exception as error:
                print(f"{name} is left out: {type(error).__name__}: {error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
