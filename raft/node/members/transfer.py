"""Starts a leadership transfer and waits for its outcome [RULES M10]."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed

from raft.core.outputs import Refusal, Role
from raft.errors import BadConfiguration, NotAppended, Timeout
from raft.node.context import NodeContext
from raft.node.requests.core_requests import CoreRequests
from raft.node.requests.refusals import refusal
from raft.node.requests.waiters import Waiters


def transfer_leadership(
    context: NodeContext,
    core: CoreRequests,
    waiters: Waiters,
    target: str | None,
    timeout_seconds: float,
    transfer_targets: Sequence[str] = (),
) -> Deferred[str]:
    """Transfer leadership to `target` or the best voter, and fire with the new leader's id.

    If `transfer_targets` are given, the transfer fails as soon as none of them is connected. This
    avoids a pointless wait when the whole cluster is stopping.

    Raises:
        NotLeader, ElectionInProgress: the node does not lead.
        BadConfiguration: the target is not a voter, or there is no other voter.
        NotAppended: another transfer is in progress, or none of `transfer_targets` is connected.
        Timeout: the target did not take over in time.
    """
    server = context.server
    if server.role is not Role.LEADER:
        return fail(refusal(context, Refusal.NOT_LEADER))
    voters = server.configuration.voters - {server.id}
    if target == server.id and target in server.configuration.voters:
        busy = refusal(context, Refusal.TRANSFER_IN_PROGRESS)
        return fail(busy) if core.transfers else succeed(server.id)
    if target is None and not voters:
        return fail(BadConfiguration(f"{server.id} is the only voter; add another one first"))
    if target is not None and target not in voters:
        names = ", ".join(sorted(server.configuration.voters))
        return fail(
            BadConfiguration(f"{target!r} is not a voter of this cluster; the voters are {names}")
        )
    number = core.transfer(target)
    ended = core.transfers[number]

    def done() -> Any:
        if server.leader_id not in (None, server.id):
            return server.leader_id
        if ended and ended[0].reason is not None:
            return refusal(context, ended[0].reason)
        if ended and server.role is Role.LEADER:
            return Timeout(False, "the target did not take over; this node remains the leader")
        if transfer_targets and not any(map(context.network.is_connected, transfer_targets)):
            return NotAppended("no other voter is left to take over")
        return None

    def forget(result: Any) -> Any:
        core.transfers.pop(number, None)
        return result

    waiting: Deferred[str] = waiters.wait(
        done, timeout_seconds, "no other node took over the leadership"
    )
    return waiting.addBoth(forget)
