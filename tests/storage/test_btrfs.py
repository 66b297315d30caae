"""D4: a segment can be written to its end on a full copy-on-write file system."""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import suppress

import pytest

from raft.storage.files import RealFiles, sync, write_all
from raft.storage.wal import segments

SEGMENT_BYTES = 4 << 20


@pytest.fixture
def btrfs(tmp_path):
    image, mounted = tmp_path / "image", tmp_path / "mounted"
    if os.geteuid() or not shutil.which("mkfs.btrfs"):
        pytest.skip("it needs root and btrfs-progs")
    mounted.mkdir()
    with image.open("wb") as file:
        file.truncate(128 << 20)
    subprocess.run(["mkfs.btrfs", "-q", image], check=True, capture_output=True)
    if subprocess.run(["mount", "-o", "loop", image, mounted], check=False).returncode:
        pytest.skip("this host cannot mount a btrfs image")
    yield mounted
    subprocess.run(["umount", "--lazy", mounted], check=True)
    image.unlink()


@pytest.mark.integration
def test_a_prepared_segment_needs_no_further_space(btrfs):
    files = RealFiles()
    steps = segments.prepare(files, str(btrfs), 1, SEGMENT_BYTES, 1)
    with pytest.raises(StopIteration) as done:  # noqa: PT012
        while True:
            next(steps)
    fd = done.value.value.fd
    try:
        for number in range(3):
            with suppress(OSError), open(btrfs / f"filler-{number}", "wb", 0) as filler:
                while filler.write(bytes(65536)):
                    pass
            subprocess.run(["sync", "--file-system", btrfs], check=True)
        for offset in range(512, SEGMENT_BYTES - 100_000, 100_000):
            write_all(files, fd, [b"x" * 100_000], offset)
            sync(files, fd)
    finally:
        files.close(fd)
