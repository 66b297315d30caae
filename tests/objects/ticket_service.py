"""The ticket service of the examples, which is no package, and a second release of it."""

import sys
from pathlib import Path

TICKETS = Path(__file__).parents[2] / "examples" / "tickets"
sys.path.append(str(TICKETS))

from mailer import RemoteTickets, mail_one  # noqa: E402
from tickets import Unavailable  # noqa: E402

__all__ = ["TICKETS", "RemoteTickets", "Unavailable", "mail_one", "releases"]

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


def releases():
    """Return the sources of both releases."""
    first = second = (TICKETS / "tickets.py").read_text()
    for line, added in EDITS.items():
        assert first.count(line) == 1, line
        second = second.replace(line, line + added)
    return first, second
