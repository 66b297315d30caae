"""The ticket service of the examples, which is no package, for the tests that run it."""

import sys
from pathlib import Path

from raft.objects import AsyncProxy

TICKETS = Path(__file__).parents[2] / "examples" / "tickets"
sys.path.append(str(TICKETS))

from mailer import RemoteTickets, mail_one  # noqa: E402
from tickets import Tickets, Unavailable  # noqa: E402

__all__ = ["TICKETS", "AsyncTickets", "RemoteTickets", "Unavailable", "mail_one"]


class AsyncTickets(AsyncProxy, Tickets): ...
