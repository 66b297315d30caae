"""Detection of file systems on which a data directory is not safe."""

from __future__ import annotations

from pathlib import Path

MOUNTS = Path("/proc/mounts")
MEMORY_FILESYSTEMS = ("tmpfs", "ramfs")
NETWORK_FILESYSTEMS = (
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "smbfs",
    "9p",
    "afs",
    "ceph",
    "glusterfs",
    "lustre",
    "fuse.sshfs",
    "fuse.glusterfs",
    "fuse.s3fs",
)


def filesystem(directory: Path) -> str:
    """Return the type of the filesystem that `directory` is on, or "unknown"."""
    try:
        lines = MOUNTS.read_text().splitlines()
    except OSError:
        return "unknown"
    found, longest = "unknown", -1
    place = directory.resolve()
    for line in lines:
        mount, kind = line.split()[1:3]
        if place.is_relative_to(mount) and len(mount) >= longest:
            found, longest = kind, len(mount)
    return found


def place_warning(directory: Path) -> str:
    """Return a warning if `directory` is on an in-memory or network file system, or else ""."""
    kind = filesystem(directory)
    if kind in MEMORY_FILESYSTEMS:
        return (
            f"{directory} is in memory ({kind}): everything in it is lost when the host shuts "
            "down; put node.data_directory on a disk"
        )
    if kind in NETWORK_FILESYSTEMS:
        return (
            f"{directory} is on a network file system ({kind}): its locks and fsyncs may be "
            "unreliable; put node.data_directory on a disk of this host"
        )
    return ""
