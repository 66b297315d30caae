"""A long run of generated SQL: `python -m tests.simulators.sql --minutes 30`."""

from __future__ import annotations

import itertools
import sqlite3
import sys
import time
from collections import Counter
from typing import Any

import click

from tests.simulators.sql.world import run_seed


@click.command()
@click.option("--minutes", type=float, default=1.0, help="How long to run.")
@click.option("--first", type=int, default=0, help="The first seed.")
@click.option("--seed", type=int, help="Run only this seed, and print its statements.")
def main(minutes: float, first: int, seed: int | None) -> None:
    """Compare the SQLite machine with plain sqlite3, and nodes with each other."""
    counts: Counter[str] = Counter()
    kinds: Counter[str] = Counter()
    end = time.monotonic() + minutes * 60
    for each in itertools.count(first) if seed is None else [seed]:
        history: list[Any] = []
        finding = run_seed(each, counts, history)
        if seed is not None:
            click.echo("\n".join(map(str, history)))
        if finding is not None:
            kind, *facts = finding.args
            kinds[kind] += 1
            shown = (str(fact)[: 400 if seed is None else None] for fact in facts)
            click.echo(f"seed {each}: {kind}: {' | '.join(shown)}")
        if time.monotonic() >= end:
            break
    click.echo(f"SQLite {sqlite3.sqlite_version}, Python {sys.version.split()[0]}")
    for name, count in [*sorted(counts.items()), *kinds.most_common()]:
        click.echo(f"{count:>10,}  {name}")
    sys.exit(bool(kinds))


if __name__ == "__main__":
    main()
