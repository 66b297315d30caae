"""The output of `raft bench`, as tables or as JSON Lines."""

from __future__ import annotations

import json
from collections.abc import Sequence

import click
from rich.console import Console
from rich.table import Table
from rich.text import Text

from raft.storage.filesystems import MEMORY_FILESYSTEMS
from raft.tools.bench.plan import Row
from raft.tools.bench.rows import mebibytes

RATES = ("ops_per_second", "ops_per_second_least", "ops_per_second_most")
LATENCIES = ("p50_ms", "p99_ms", "p999_ms", "max_ms")


class ResultPrinter:
    """Prints benchmark results: JSON as each workload finishes, or tables at the end."""

    def __init__(self, as_json: bool) -> None:
        """Write results to standard output, and progress to standard error."""
        self.as_json = as_json
        # If the output is not a terminal, rich would otherwise truncate the tables to 80 columns.
        self._out = Console(width=None if Console().is_terminal else 160, highlight=False)
        self._progress = Console(stderr=True, highlight=False)
        self._status = self._progress.status("")
        self.rows: list[Row] = []

    def show_progress(self, text: str) -> None:
        """Show a progress message, if standard error is a terminal."""
        if self._progress.is_terminal:
            self._status.update(Text(text))
            self._status.start()

    def found(self, rows: Sequence[Row], machine: dict[str, object]) -> None:
        """Record the result rows of one workload, and print them if the output is JSON."""
        self.rows += rows
        if self.as_json:
            for row in rows:
                click.echo(json.dumps({**row, "machine": machine}))

    def end(self, machine: dict[str, object]) -> None:
        """Stop the progress display, and print the tables unless the output is JSON or empty."""
        self._status.stop()
        if self.as_json or not self.rows:
            return
        self._out.print(
            Text(
                "; ".join(f"{name} {value}" for name, value in machine.items() if value is not None)
            )
        )
        self._out.print(Text(durability(machine)))
        self._out.print(results(self.rows))
        self._out.print(costs(self.rows))
        if any(row["details"] for row in self.rows):
            self._out.print(details(self.rows))


def durability(machine: dict[str, object]) -> str:
    """Return a sentence about how durable the measured writes were on this file system."""
    kind = machine["filesystem"]
    if kind is None:
        return (
            "This was an existing cluster: a majority of its members fsynced each write before it "
            "was acknowledged, but their kind of disk is not known."
        )
    if kind in MEMORY_FILESYSTEMS:
        return (
            f"The logs were on {kind}, which is memory, so these results do not reflect disk "
            "performance. Choose a disk with --directory."
        )
    return (
        f"Every write was fsynced to {kind} by a majority of three nodes before it was "
        f"acknowledged; one fsync of 4 KiB takes {machine['fdatasync_p50_ms']} ms."
    )


def results(rows: Sequence[Row]) -> Table:
    """Return the table of throughput and latencies."""
    shown = Table(box=None, pad_edge=False, header_style="bold")
    for heading in ("workload", "", "outstanding", "bytes", "ops/s", "(min", "max)"):
        shown.add_column(heading, justify="left" if heading in ("workload", "") else "right")
    for heading in ("p50 ms", "p99 ms", "p99.9 ms", "max ms", "entries/sync", "syncs/s"):
        shown.add_column(heading, justify="right")
    for heading in ("failed", "elections"):
        shown.add_column(heading, justify="right")
    for row in rows:
        cells = [row["workload"], row["text"]]
        cells += [_number(row[key], 0) for key in ("outstanding", "value_bytes")]
        cells += [_number(row.get(key), 0) for key in RATES]
        cells += [_number(row.get(key), 2) for key in LATENCIES]
        cells += [_number(row.get(key), 0) for key in ("entries_per_sync", "syncs_per_second")]
        shown.add_row(*map(Text, [*cells, str(row["failures"]), str(row["elections"])]))
    return shown


def costs(rows: Sequence[Row]) -> Table:
    """Return the table of each process's median CPU use and peak memory over the runs."""
    shown = Table(box=None, pad_edge=False, header_style="bold")
    for heading in ("workload", "outstanding", "process", "cores", "us of CPU/op", "MiB"):
        shown.add_column(heading, justify="left" if heading in ("workload", "process") else "right")
    for row in rows:
        for name, used in row["processes"].items():
            shown.add_row(
                *map(Text, (row["workload"], _number(row["outstanding"], 0))),
                Text(name if used["role"] == "load" else f"{name}, {used['role']}"),
                Text(_number(used["cores"], 2)),
                Text(_number(used["us_per_operation"], 2)),
                Text(_number(mebibytes(used["resident_bytes"]), 0)),
            )
    return shown


def details(rows: Sequence[Row]) -> Table:
    """Return the table of workload-specific results."""
    shown = Table(box=None, pad_edge=False, header_style="bold")
    for heading in ("workload", "", "workload-specific results"):
        shown.add_column(heading, overflow="fold")
    for row in rows:
        if row["details"]:
            each = (f"{name} {value:,}" for name, value in row["details"].items())
            shown.add_row(*map(Text, (row["workload"], row["text"], ", ".join(each))))
    return shown


def _number(value: float | None, places: int) -> str:
    return "-" if value is None else f"{value:,.{places}f}"
