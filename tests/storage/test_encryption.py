"""Encrypted segments, snapshots and backups: crashes, changed keys, changed bytes."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from raft.core.configuration import Configuration
from raft.errors import BadBackup, BadConfiguration, InvariantViolated, StorageDamaged
from raft.formats import backup_file
from raft.formats.encryption import NONCE_BYTES, ChunkCipher, FileCipher
from raft.interfaces import SnapshotMeta
from raft.security.keys import NO_KEYS, Keyring
from raft.storage.directory import rewriting
from raft.storage.repair.salvage import salvage
from raft.storage.snapshots import SnapshotFiles
from raft.storage.wal import frames, segments
from tests.simulators.disk import SimulatedDisk
from tests.storage import crashes
from tests.storage.crashes import DIRECTORY, Script, agrees, enumerate_crashes, recovered

ONE, TWO = bytes(range(32)), bytes(range(32, 64))
FIRST, SECOND, PLAIN = Keyring((ONE, TWO)), Keyring((TWO, ONE)), Keyring((ONE, TWO), False)
GOLDEN = Path(__file__).parent / "golden" / "encrypted-v1"
BACKUP_META = backup_file.encode_meta(backup_file.BackupMeta("canary", 5, 1, 0, "kv", 1))


@pytest.fixture
def use(monkeypatch):
    """Return what gives every imagined disk these keys."""

    def give(keys):
        monkeypatch.setattr(SimulatedDisk, "keyring", keys, raising=False)

    give(FIRST)
    return give


def written():
    script = Script()
    script.open()
    script.vote(1)
    for _ in range(5):
        script.append(2, 500)
        script.writer.seal()
    script.take_snapshot(2, 1)
    script.mark(2, 1)
    script.tidy()
    return script


def shows_a_command(script, files):
    everything = b"".join(files.values())
    return any(record[-16:] in everything for _, record in script.held.entries)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["rolls", "conflicts", "installs", "larger_than_a_segment"])
def test_an_encrypted_log_survives_any_crash(use, name):
    assert enumerate_crashes(getattr(crashes, name), tears=2) > 40


@pytest.mark.slow
def test_a_change_of_the_key_survives_any_crash(use):
    def changes(script):
        script.vote(1)
        for keys in (PLAIN, SECOND, FIRST):
            script.tidy()
            use(keys)
            script.open()
            script.append(2)
            assert script.writer.segment.key_id == keys.writing_id

    assert enumerate_crashes(changes) > 100


@pytest.mark.parametrize("seed", range(10))
def test_any_order_of_saves_is_read_back_and_not_shown(use, seed):
    script = Script(rng=random.Random(seed))
    script.open()
    crashes.wanders(script, 60)
    assert agrees(*recovered(SimulatedDisk.holding(script.disk.contents())), script.held)
    assert not shows_a_command(script, script.disk.contents())
    assert salvage(script.disk, DIRECTORY).damages == ()


def test_frames_of_every_size_stay_within_their_segments_and_are_read_at_once(use):
    script = written()
    for size in (*range(60), *range(3250, 3550, 7)):
        script.append(1, size)
        index, record = script.held.entries[-1]
        assert script.writer.reader.read(index, index + 1, 0)[1] == record
        assert script.writer.offset <= script.writer.segment.size_bytes


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(PLAIN, FIRST), (FIRST, SECOND), (FIRST, PLAIN)])
def test_a_rewriting_needs_no_former_key_and_survives_any_crash(use, before, after):
    use(before)
    script = written()
    disk = SimulatedDisk.holding(script.disk.contents())
    use(after)
    rewriting.rewrite(disk, DIRECTORY, 0)
    for files in {crashes.digest(files): files for _, files in disk.crash_states()}.values():
        rewriting.finish(left := SimulatedDisk.holding(files), DIRECTORY)
        assert agrees(*recovered(left), script.held)
    use(Keyring(after.keys[:1]) if after.encrypts else NO_KEYS)
    assert agrees(*recovered(disk), script.held)
    assert shows_a_command(script, disk.contents()) is not after.encrypts
    crashes.go_on(disk.contents())


@pytest.mark.parametrize("keys", [NO_KEYS, Keyring((TWO,))])
def test_a_missing_key_is_named_and_is_no_damage(use, keys):
    disk = written().disk
    before = disk.contents()
    use(keys)
    for read in (recovered, lambda disk: salvage(disk, DIRECTORY)):
        with pytest.raises(BadConfiguration, match=f"encrypted with the key {FIRST.writing_id}"):
            read(disk)
    assert disk.contents() == before


def test_a_damaged_note_is_damage_and_no_missing_key(use):
    disk = written().disk
    disk.flip(segments.name(1), segments.HEADER.size, 0)
    with pytest.raises(StorageDamaged, match="names its encryption key"):
        recovered(disk)


def test_a_frame_in_another_place_is_refused_though_its_checksum_fits(use):
    script = written()
    writer, segment = script.writer, script.writer.segment
    body = segment.cipher.encrypt(writer.sequence, script.record(script.end))
    header, _ = frames.encode_header(segment.id, writer.sequence + 1, writer.checksum, [body])
    script.disk.pwrite(segment.fd, [header, body], writer.offset)
    with pytest.raises(StorageDamaged, match="encrypted bytes were changed"):
        recovered(script.disk)
    assert salvage(script.disk, DIRECTORY).damages


def test_no_nonce_comes_again_with_the_number_of_a_torn_frame():
    before = FileCipher.new(FIRST, b"m")
    after = FileCipher.noted(FIRST, b"m", before.note, "path")
    assert len({each.encrypt(7, b"")[:NONCE_BYTES] for each in (before, before, after)}) == 3


def both_files(path, content):
    """Write a snapshot and a backup; return what reads each, and the bytes of both."""
    kept = SnapshotFiles(SimulatedDisk(), DIRECTORY, 0, lambda _: None)
    meta = SnapshotMeta(5, 1, Configuration(), 0, 0, "canary", 1)
    for writer in kept.create(meta), backup_file.BackupWriter.open(str(path), BACKUP_META, FIRST):
        writer.write(content)
        writer.commit()

    def read_backup():
        with backup_file.BackupReader.open(str(path), SECOND) as reader:
            return b"".join(reader.chunks())

    stored = b"".join([*kept.files.contents().values(), path.read_bytes()])
    return (lambda: b"".join(kept.open(5)[1]), read_backup), stored


@pytest.mark.parametrize("count", [0, 1, 400_000])
def test_snapshots_and_backups_show_nothing_of_their_content(use, tmp_path, count):
    readers, stored = both_files(tmp_path / "b", b"canary" * count)
    assert all(read() == b"canary" * count for read in readers)
    assert b"canary" not in stored
    assert backup_file.verify(str(tmp_path / "b"), FIRST).digest not in stored


@pytest.mark.parametrize("lost", [1, 3])
def test_a_lost_chunk_is_noticed_though_all_checksums_fit(use, tmp_path, monkeypatch, lost):
    encrypt = ChunkCipher.encrypt

    def losing(self, plain):
        stored = encrypt(self, plain)
        return b"" if self._number == lost else stored

    monkeypatch.setattr(ChunkCipher, "encrypt", losing)
    for read in both_files(tmp_path / "b", bytes(2 << 20))[0]:
        with pytest.raises((StorageDamaged, BadBackup)):
            read()


def test_the_first_encrypted_files_stay_readable(use):
    files = {path.name: path.read_bytes() for path in sorted(GOLDEN.iterdir())}
    assert agrees(*recovered(SimulatedDisk.holding(files)), written().held)
    assert backup_file.verify(str(GOLDEN / "backup"), FIRST).size_bytes == 6


def test_after_a_change_of_the_key_no_frame_has_the_former_one(use):
    script = written()
    spare = script.writer.spare
    script.open()
    assert script.writer.spare.id == spare.id
    use(SECOND)
    script.open()
    assert segments.name(spare.number) not in script.disk.contents()
    script.append(1)
    assert script.writer.segment.key_id == SECOND.writing_id


@pytest.mark.parametrize("how", ["checksum", "authentication"])
def test_a_frame_that_changes_under_a_running_node_is_damage(use, how):
    script = written()
    script.append(1)
    writer, (index, _) = script.writer, script.held.entries[-1]
    if how == "checksum":
        script.disk.flip(segments.name(writer.segment.number), writer.offset - 1, 0)
    else:
        writer.segment.cipher = FileCipher.new(FIRST, segments.MAGIC)
    with pytest.raises(StorageDamaged):
        writer.reader.read(index, index + 1, 0)


def test_a_committed_snapshot_takes_no_more(use):
    kept = SnapshotFiles(SimulatedDisk(), DIRECTORY, 0, lambda _: None)
    writer = kept.create(SnapshotMeta(5, 1, Configuration(), 0, 0, "kv", 1))
    writer.commit()
    with pytest.raises(InvariantViolated, match="committed or aborted"):
        writer.write(b"more")
