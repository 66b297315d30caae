"""The format of `restart.snap` stays readable, and a rewrite of the keys leaves no such file."""

import shutil
from pathlib import Path

from raft.storage.directory.restart_snapshot import NAME, RestartHeader, RestartSnapshotFile
from raft.storage.directory.rewriting import rewrite
from raft.storage.files import RealFiles

FIXTURE = Path(__file__).with_name("restart-1.bin")


def test_the_first_format_is_read(tmp_path):
    shutil.copy(FIXTURE, tmp_path / NAME)
    meta, origin, chunks = RestartSnapshotFile(RealFiles(), str(tmp_path), 7).open()
    assert (meta.index, meta.term, origin) == (20, 3, RestartHeader(15, bytes(range(32))))
    assert list(chunks) == [b"state"]


def test_the_files_of_later_imports_are_read(tmp_path):
    shutil.copy(FIXTURE.with_name("restart-1-files.bin"), tmp_path / NAME)
    _, origin, chunks = RestartSnapshotFile(RealFiles(), str(tmp_path), 7).open()
    assert (origin.files, list(chunks)) == ((("/app/ä.py", 0), ("/app/b.py", 2560)), [b"state"])


def test_a_rewrite_deletes_it(tmp_path):
    shutil.copy(FIXTURE, tmp_path / NAME)
    rewrite(RealFiles(), str(tmp_path), 7)
    assert not (tmp_path / NAME).exists()
