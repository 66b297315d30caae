"""A report over two fields of the orders of `peers/orders.py`, with `values()` and `columns()`.

    python benchmarks/columns.py [--rows 100000 1000000] [--rounds 9]

Each size has a node of its own in this process, and the report runs in a query's thread. All sizes
and both forms take turns. The times are CPU times. The memory is the peak of what Python allocates
between the beginning and the end of the report's loop.
"""

import argparse
import statistics
import sys
import time
import tracemalloc
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "peers"))

import orders_class

from raft.objects import BlockingProxy, query
from raft.testing import InProcessCluster

FORMS = "report", "report_columns"


class Shop(orders_class.Shop):
    @query(thread=True)
    def timed(self, form: str) -> tuple[float, str]:
        began = time.thread_time()
        sums = getattr(self, form)()
        return time.thread_time() - began, str(sums)

    @query(thread=True)
    def peak_bytes(self, form: str) -> int:
        tracemalloc.start()
        try:
            getattr(self, form)()
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()


class RemoteShop(BlockingProxy, Shop): ...


def filled(stack: ExitStack, rows: int) -> RemoteShop:
    shop = RemoteShop(stack.enter_context(InProcessCluster(Shop, nodes=1))).using(timeout=600)
    for start in range(0, rows, 2000):
        shop.load(start, min(start + 2000, rows))
    return shop


def main() -> None:
    """Print a line for each size."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--rounds", type=int, default=9)
    given = parser.parse_args()
    with ExitStack() as stack:
        shops = {rows: filled(stack, rows) for rows in given.rows}
        turns: dict[int, list[tuple[float, float]]] = {rows: [] for rows in shops}
        for _ in range(given.rounds):
            for rows, shop in shops.items():
                (whole, expected), (named, sums) = map(shop.timed, FORMS)
                assert sums == expected, "the two forms differ"
                turns[rows].append((whole / rows, named / rows))
        for rows, pairs in turns.items():
            whole, named = (1e9 * statistics.median(each) for each in zip(*pairs, strict=True))
            gain = statistics.median(one / other for one, other in pairs)
            first = turns[given.rows[0]]
            growth = statistics.median(it[1] / at[1] for it, at in zip(pairs, first, strict=True))
            print(
                f"{rows:>9,} rows: values() {whole:,.0f} ns a row, columns() {named:,.0f} ns, "
                f"{gain:.2f} times as fast; {growth:.2f} times the first size's time a row; "
                f"{shops[rows].peak_bytes(FORMS[1]) >> 10} KiB"
            )


if __name__ == "__main__":
    main()
