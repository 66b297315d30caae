"""The ticket service of the examples, which is no package, and a second release of it."""

import sys
from pathlib import Path

TICKETS = Path(__file__).parents[2] / "examples" / "tickets"
sys.path.append(str(TICKETS))

from mailer import RemoteTickets  # noqa: E402
from tickets import Unavailable  # noqa: E402

__all__ = ["TICKETS", "RemoteTickets", "Unavailable", "releases"]

EDITS = {
    "    events: list[str]\n": '    receipt: str = ""\n',
    "    orders: Table[str, Order]\n": "    receipts: Table[str, str]\n",
    '["reserved"])\n': "        self.orders[order].receipt = self.receipts[order] = uuid4().hex\n",
    "in self.orders else ()\n": """
    @query
    def audit(self) -> dict[str, int]:
        lost = sum(self.orders[order].receipt != each for order, each in self.receipts.items())
        return {"orders": len(self.orders), "receipts": len(self.receipts), "lost": lost}
""",
}
"""What the second release adds after these lines: a row's field, a table and a query."""

BAD_CALLS = """
    cents: Table[int, int]

    @command
    def transfer(self, source: int, target: int) -> None:
        if not self.cents:
            self.cents.update(dict.fromkeys(range(ACCOUNTS), 1))
        self.cents[source] -= 1
        self.cents[target] += 1

    @query
    def total(self) -> tuple[int, bool]:
        found = 0
        for key, cents in self.cents.items():
            found += cents
            if key % 20 == 0:
                time.sleep(0.001)
        return found, threading.current_thread().daemon

    @command
    def spoil(self, hangs: bool) -> None:
        self.cents[0] += 1
        self.orders.clear()
        self.start_timer("left over", 1e6, self.transfer, 0, 0)
        self.spin(hangs)

    @command
    def spoil_soon(self) -> None:
        self.start_timer("spoil", 0, self.spoil, True)

    @query
    def spin(self, hangs: bool) -> None:
        while 0 in self.cents:
            time.sleep(1e6 if hangs else 0.001)

import threading, time

# Workers are killed so often that the real backoff would outlast the drill.
import raft.coordination.machine.queues
raft.coordination.machine.queues.backoff_seconds = lambda attempt: 0.2 * attempt
"""
"""What both releases add at their ends: calls that never end, and accounts with a constant sum."""
ACCOUNTS = 2000


def releases():
    """Return the sources of both releases."""
    first = second = (TICKETS / "tickets.py").read_text()
    for line, added in EDITS.items():
        assert first.count(line) == 1, line
        second = second.replace(line, line + added)
    bad_calls = f"{BAD_CALLS}ACCOUNTS = {ACCOUNTS}\n"
    return first + bad_calls, second + bad_calls
