"""What a process has used, as the operating system tells."""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from attrs import frozen

from raft.errors import NodeFailed

_TICKS = os.sysconf("SC_CLK_TCK")
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


@frozen
class Usage:
    """What a process has used so far.

    Attributes:
        cpu_seconds: on all cores together, its own and the system's for it.
        resident_bytes: memory that it holds.
        most_resident_bytes: the most that it ever held; 0 if that is not known.
        pid: whose this is; 0 for a process of another machine.
    """

    cpu_seconds: float = 0.0
    resident_bytes: int = 0
    most_resident_bytes: int = 0
    pid: int = 0


def usage(pid: int) -> Usage | None:
    """Return what the process has used; None where the system does not tell (no /proc)."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return None
    # The name in parentheses may hold anything, spaces and parentheses included.
    fields = stat.rpartition(")")[2].split()
    sizes = {
        name: int(words.split()[0]) * 1024
        for name, _, words in (line.partition(":") for line in status.splitlines())
        if name in ("VmRSS", "VmHWM")
    }
    return Usage(
        (int(fields[11]) + int(fields[12])) / _TICKS,
        sizes.get("VmRSS", 0),
        sizes.get("VmHWM", 0),
        pid,
    )


def resident_bytes() -> int:
    """Return the memory that this process holds; 0 without /proc."""
    try:
        with open("/proc/self/statm", "rb", buffering=0) as file:
            return int(file.read(200).split()[1]) * _PAGE_BYTES
    except OSError:
        return 0


def memory_limit_bytes(root: Path = Path("/")) -> int:
    """Return the least of the host's memory, the cgroups' limits, `ulimit -d` and `ulimit -v`."""
    limits = [os.sysconf("SC_PHYS_PAGES") * _PAGE_BYTES]
    limits += (resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_DATA, resource.RLIMIT_AS))
    for path in _cgroup_limit_files(root):
        # A group without a limit has no such file, or the word "max" in it.
        with suppress(OSError, ValueError):
            limits.append(int(path.read_bytes()))
    return min(limit for limit in limits if limit > 0)


def out_of_memory() -> NodeFailed:
    """Return the failure of a node that has got a MemoryError."""
    return NodeFailed(
        f"the process is out of memory (its limit is {memory_limit_bytes() >> 20:,} MiB); give it "
        "more and start it again, and keep limits.quota_bytes well below its memory"
    )


def _cgroup_limit_files(root: Path) -> Iterator[Path]:
    """Yield the files of this process's group and of those above it, of cgroup v1 and v2."""
    try:
        lines = os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines()
    except OSError:
        return
    for line in lines:
        controllers, _, name = line.partition(":")[2].partition(":")
        if controllers in ("", "memory"):
            file = "memory.limit_in_bytes" if controllers else "memory.max"
            group = Path(name.lstrip("/"))
            for each in (group, *group.parents):
                yield root / "sys/fs/cgroup" / controllers / each / file


def own_usage() -> dict[str, object]:
    """Return what this process has used, as a node's status tells it; nothing without /proc."""
    used = usage(os.getpid())
    if used is None:
        return {}
    return {
        "cpu_seconds": used.cpu_seconds,
        "resident_bytes": used.resident_bytes,
        "most_resident_bytes": used.most_resident_bytes,
    }
