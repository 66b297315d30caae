"""The CPU time of the check of a hand-written snapshot, with the pauses and the memory meanwhile.

One node runs under twistd, and a client writes one command at a time. The pause is the longest of
these writes. The memory is the sum of the proportional set sizes of the node and its child. Reading
that delays the node, so it is measured during another snapshot. The CPU time is that of the
children that the node has reaped during a snapshot. It needs Linux.

    python benchmarks/checked_snapshots.py --against OTHER_ENVIRONMENT/bin/python
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from ipaddress import IPv4Address, IPv4Network
from itertools import islice, product
from pathlib import Path
from statistics import median
from typing import Any

from attrs import define
from zope.interface import implementer

from raft import IStateMachine
from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

STEP_ROWS = 2000
TIMEOUT_SECONDS = 300
SETTINGS = {"snapshot_factor": 0, "snapshot_entries": 0}


@implementer(IStateMachine)
class Eager:
    """Has a short list for each row, and encodes all rows within `snapshot`."""

    sort_keys = False

    def __init__(self) -> None:
        self.rows: dict[str, Any] = {}

    def apply(self, command: Any, context: Any) -> None:
        for number in range(*command):
            self.rows[f"key-{number * 7919 % 1_000_003:012d}"] = self.row(number, context.index)

    def row(self, number: int, index: int) -> Any:
        return [index, f"{number:032d}"]

    def query(self, query: object) -> int:
        return len(self.rows)

    def snapshot(self) -> Iterable[bytes]:
        return list(self.lines(self.rows))

    def lines(self, rows: dict[str, Any]) -> Iterator[bytes]:
        items = iter(rows.items())
        while step := dict(islice(items, STEP_ROWS)):
            yield json.dumps(step, default=self.save, sort_keys=self.sort_keys).encode() + b"\n"

    def save(self, row: Any) -> Any:
        raise TypeError

    def load(self, rows: dict[str, Any]) -> dict[str, Any]:
        return rows

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.rows = {}
        for line in b"".join(chunks).splitlines():
            self.rows.update(self.load(json.loads(line)))


class Lazy(Eager):
    """Copies the dict, whose rows no command changes, and encodes the copy in steps."""

    def snapshot(self) -> Iterable[bytes]:
        return self.lines(self.rows.copy())


class Dicts(Lazy):
    def row(self, number: int, index: int) -> Any:
        return {"name": f"name {number}", "balance": index, "active": True}


class SortedKeys(Dicts):
    sort_keys = True


class Sets(Lazy):
    def row(self, number: int, index: int) -> Any:
        return {"name": f"name {number}", "balance": index, "tags": {"new", f"tag {number % 9}"}}

    def save(self, row: Any) -> Any:
        return sorted(row)

    def load(self, rows: dict[str, Any]) -> dict[str, Any]:
        for row in rows.values():
            row["tags"] = set(row["tags"])
        return rows


@define
class Lease:
    address: IPv4Address
    network: IPv4Network
    device: str
    ends: float


class Attrs(Lazy):
    def row(self, number: int, index: int) -> Any:
        return Lease(IPv4Address(number), IPv4Network((number & ~255, 24)), f"d{number}", index / 7)

    def save(self, row: Any) -> Any:
        return [int(row.address), int(row.network.network_address), row.device, row.ends]

    def load(self, rows: dict[str, Any]) -> dict[str, Any]:
        return {
            key: Lease(IPv4Address(address), IPv4Network((network, 24)), device, ends)
            for key, (address, network, device, ends) in rows.items()
        }


KINDS = ["Lazy", "Eager", "Dicts", "SortedKeys", "Sets", "Attrs"]


def children_seconds(pid: int) -> float:
    """Return the CPU time of the children that a process has reaped."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def family_mib(pid: int) -> float:
    """Return the memory of a process and its children, with each shared page counted once."""
    kib = 0
    for each in pid, *Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with suppress(OSError, IndexError):  # The child has ended.
            kib += int(Path(f"/proc/{each}/smaps_rollup").read_text().split("Pss:")[1].split()[0])
    return kib / 1024


class Node:
    """A node with `rows` rows, which `python` runs."""

    def __init__(self, stack: ExitStack, python: str, kind: str, rows: int) -> None:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        shutil.copy(__file__, Path(directory, "measured.py"))
        os.environ["PYTHONPATH"] = directory
        cluster = ProcessCluster(directory, 1, machine=f"measured:{kind}", settings=SETTINGS)
        stack.callback(cluster.destroy)
        (node,) = cluster.nodes.values()
        # Without -P, each environment would import the checkout in the current directory.
        node.program = [python, "-P", "-c", "from twisted.scripts.twistd import run; run()"]
        node.start()
        self.id, self.pid = node.id, node.process.pid if node.process else 0
        self.writer, self.admin = (
            stack.enter_context(BlockingClient([node.address], timeout_seconds=TIMEOUT_SECONDS))
            for _ in range(2)
        )
        for first in range(0, rows, STEP_ROWS):
            self.writer.write([first, min(first + STEP_ROWS, rows)])
        self.peak(self.write_ms)  # This also ends the check that follows a start.

    def write_ms(self) -> float:
        began = time.perf_counter()
        self.writer.write([0, 1])
        return 1000 * (time.perf_counter() - began)

    def memory_mib(self) -> float:
        self.write_ms()
        return family_mib(self.pid)

    def peak(self, measure: Callable[[], float]) -> float:
        """Return the largest result of `measure`, which is repeated during one snapshot."""
        self.write_ms()
        with ThreadPoolExecutor(1) as pool:
            taken, largest = pool.submit(self.admin.take_snapshot, self.id), measure()
            while not taken.done():
                largest = max(largest, measure())
            taken.result()
        return largest

    def turn(self) -> tuple[float, ...]:
        """Return the pause, the time and the CPU time of a snapshot, and the memory around one."""
        began, cpu_before = time.perf_counter(), children_seconds(self.pid)
        pause_ms, seconds = self.peak(self.write_ms), time.perf_counter() - began
        cpu_seconds = children_seconds(self.pid) - cpu_before
        return pause_ms, seconds, cpu_seconds, self.memory_mib(), self.peak(self.memory_mib)

    def check(self) -> str:
        status: Any = self.admin.status()
        if "snapshot_unchecked" not in status:
            return "none"
        return status["snapshot_unchecked"] or status["snapshot_doubt"] or "passed"


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure pauses and memory during snapshots.")
    parser.add_argument("--rows", type=int, nargs="+", default=[1000, 100_000, 1_000_000])
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS[:2])
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--against", metavar="PYTHON", help="of an environment with other code")
    arguments = parser.parse_args()
    pythons = {"this": sys.executable, "other": arguments.against}
    print(
        "| rows | snapshot | code | median pause, ms | longest, ms | median time, s "
        "| CPU of the check, s | before, MiB | peak, MiB | check |\n"
        f"| --: | --- | --- |{' --: |' * 6} --- |"
    )
    for rows, kind in product(arguments.rows, arguments.kinds):
        with ExitStack() as stack:
            nodes = {at: Node(stack, it, kind, rows) for at, it in pythons.items() if it}
            turns = [{at: it.turn() for at, it in nodes.items()} for _ in range(arguments.turns)]
            for name, node in nodes.items():
                pauses, seconds, cpu, before, peaks = zip(*(it[name] for it in turns), strict=True)
                print(
                    f"| {rows:,} | {kind.lower()} | {name} | {median(pauses):.1f} "
                    f"| {max(pauses):.1f} | {median(seconds):.2f} | {median(cpu):.2f} "
                    f"| {median(before):.0f} | {max(peaks):.0f} | {node.check()} |",
                    flush=True,
                )


if __name__ == "__main__":
    main()
