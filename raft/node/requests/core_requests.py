"""Request numbers for the core, and its pending membership changes and leadership transfers."""

from __future__ import annotations

from attrs import Factory, define

from raft.core import events as ev
from raft.core import outputs as out
from raft.core.configuration import Member
from raft.node.context import TurnQueue


@define(eq=False)
class CoreRequests:
    """Numbers all requests to the core, and collects the answers to administrative ones.

    Attributes:
        changes: for each unanswered membership change, the list that receives the core's answer.
        transfers: for each awaited leadership transfer, the list that receives its result.
        abandoned: the last membership change that this node rolled back.
    """

    turns: TurnQueue
    changes: dict[int, list[out.Accepted | out.Rejected]] = Factory(dict)
    transfers: dict[int, list[out.TransferEnded]] = Factory(dict)
    abandoned: out.ChangeAbandoned | None = None
    _number: int = 0

    def next_number(self) -> int:
        """Return the number of the next request."""
        self._number += 1
        return self._number

    def change(
        self, members: tuple[Member, ...], expected_index: int, force: bool
    ) -> list[out.Accepted | out.Rejected]:
        """Ask the core to change the members, and return the list that will receive its answer."""
        number = self.next_number()
        answered = self.changes[number] = []
        self.turns.post(ev.ChangeConfiguration(number, members, expected_index, force))
        return answered

    def transfer(self, target: str | None) -> int:
        """Ask the core to transfer leadership, and return the request's key in `transfers`.

        The caller must remove that key when it is done.
        """
        number = self.next_number()
        self.transfers[number] = []
        self.turns.post(ev.TransferLeadership(target, number))
        return number

    def answered(self, answer: out.Accepted | out.Rejected) -> bool:
        """Deliver the answer to a membership change. Return False if it answers another request."""
        waiting = self.changes.pop(answer.request, None)
        if waiting is None:
            return False
        waiting.append(answer)
        return True

    def ended(self, change: out.TransferEnded) -> None:
        """Record the result of a leadership transfer, if a caller is waiting for it."""
        if change.request in self.transfers:
            self.transfers[change.request].append(change)
