"""Measures txraft beside each other system that is installed, and prints the ratios.

    python benchmarks/peers/side_by_side.py [--rounds 15] [--seconds 0.4] [--directory DIR] [W0 ...]

Two clusters of three nodes run on this host, with their logs in DIR. They get the same load in
short alternating turns, so that a change in the speed of the host affects both alike. A ratio is
the median over the pairs of turns. README.md says what to install.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from checkouts import add_option
from systems import OTHERS, CannotRun, Measurements, Ours, Shape, Span, System

from raft.tools.bench import facts

SHAPES = (
    Shape("W0", 2500, clients=5, inside=True),
    Shape("class", 2500, inside=True),
    Shape("class", 1, inside=True),
    Shape("W1", 1000),
    Shape("W2", 1000, connections=100),
    Shape("W3i", 1, inside=True),
    Shape("W3n", 1),
    Shape("W4p", 1000, reads=True),
    Shape("W4c", 1000, connections=100, reads=True),
    Shape("W4l", 1, reads=True),
    Shape("W5", 1000, value_bytes=1024, clients=5),
    Shape("W5", 8, value_bytes=1 << 20),
)
LINE = (
    "{workload:5}{outstanding:>5}{value_bytes:>8}  {system:15}"
    "{ours:9,.0f} and{ops_per_second:9,.0f} per second: "
    "{ours_by_it:.2f} x (quartiles {quartiles[0]:.2f}, {quartiles[1]:.2f}), p50 {our_p50_by_its} x"
    ", {repeated} repeated"
)
SPARE_ROUNDS = 5
Pair = tuple[Measurements, Measurements]


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workloads", nargs="*", help="some of " + " ".join(sorted(names())))
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--seconds", type=float, default=0.4, help="of one turn")
    parser.add_argument("--warm-up", type=float, default=0.1, help="before each turn")
    parser.add_argument("--directory", help="where logs go; a temporary one by default")
    parser.add_argument("--beside", action="append", help="only this system; may be repeated")
    parser.add_argument("--json", action="store_true", help="one object for each line")
    add_option(parser)
    given = parser.parse_args()
    if unknown := set(given.workloads) - names():
        parser.error(f"no workload {', '.join(sorted(unknown))}")
    if given.directory:
        Path(given.directory).mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=given.directory, prefix="peers-") as place:
        # Where the systems put what they compile.
        os.environ["SIDE_BY_SIDE"] = place
        machine = facts.machine(Path(place))
        print("; ".join(f"{key} {value}" for key, value in machine.items()), file=sys.stderr)
        others = []
        for system in [Ours(given.against, str(given.against))] if given.against else OTHERS:
            if given.beside and system.name not in given.beside:
                continue
            if why := system.missing():
                print(f"without {system.name}: {why}", file=sys.stderr)
            else:
                others.append(system)
        span = Span(given.warm_up, given.seconds)
        for shape, other in product(SHAPES, others):
            if shape.workload in (other.workloads or names()) & set(given.workloads or names()):
                try:
                    pairs, repeated = in_turns(other, shape, span, given.rounds, Path(place))
                except CannotRun as error:
                    print(f"{shape.workload} beside {other.name}: {error}", file=sys.stderr)
                    continue
                row = summary(other, shape, pairs) | {"repeated": repeated}
                line = json.dumps({**row, "machine": machine}) if given.json else LINE.format(**row)
                print(line, flush=True)


def names() -> set[str]:
    """Return what may be asked for."""
    return {shape.workload for shape in SHAPES}


def in_turns(
    other: System, shape: Shape, span: Span, rounds: int, place: Path
) -> tuple[list[Pair], int]:
    """Start txraft and `other`; return `rounds` pairs of turns, and how many were repeated."""
    with ExitStack() as stack:
        turns = []
        for system in Ours(), other:
            own = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=place)))
            turns.append(system.start(stack, shape, span, own))
        # The first pair waits for the clusters to start.
        turns[0](), turns[1]()
        return undisturbed(lambda: (turns[0](), turns[1]()), rounds)


def undisturbed(measure: Callable[[], Pair], rounds: int) -> tuple[list[Pair], int]:
    """Repeat each pair in which a turn had an election or a failure, and count those pairs."""
    pairs: list[Pair] = []
    repeated = 0
    while len(pairs) < rounds:
        pair = measure()
        if not (why := pair[0].get("disturbed") or pair[1].get("disturbed")):
            pairs.append(pair)
        elif (repeated := repeated + 1) > rounds + SPARE_ROUNDS:
            raise CannotRun(f"{repeated} pairs were disturbed ({why}); use a less busy host")
    return pairs, repeated


def summary(other: System, shape: Shape, pairs: list[Pair]) -> Measurements:
    """Return the medians of both systems and of their ratios."""

    def ratios(key: str) -> list[float]:
        return sorted(ours[key] / its[key] if its[key] else float("inf") for ours, its in pairs)

    rates = ratios("ops_per_second")
    return {
        "workload": shape.workload,
        "outstanding": shape.outstanding,
        "value_bytes": shape.value_bytes,
        "system": other.name,
        "durable": other.durable,
        "ours": round(statistics.median(ours["ops_per_second"] for ours, _ in pairs), 1),
        "ops_per_second": round(statistics.median(its["ops_per_second"] for _, its in pairs), 1),
        "ours_by_it": round(statistics.median(rates), 2),
        "quartiles": [round(rates[len(rates) * each // 4], 2) for each in (1, 3)],
        "our_p50_by_its": round(statistics.median(ratios("p50_ms")), 2),
    }


if __name__ == "__main__":
    main()
