"""Membership changes that are requested at this node, from validation to completion."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from attrs import define, evolve
from twisted.internet.defer import Deferred

from raft.core import member_edits as edits
from raft.core import membership
from raft.core import outputs as out
from raft.core.configuration import Member
from raft.core.member_edits import Members
from raft.core.roles import Leader
from raft.errors import (
    BadConfiguration,
    ConfigurationAbandoned,
    ConfigurationInProgress,
    ElectionInProgress,
    OutcomeUnknown,
    RaftError,
    Superseded,
)
from raft.node.context import NodeContext
from raft.node.members.checks import check_members, check_positions, tidied_members
from raft.node.requests.core_requests import CoreRequests
from raft.node.requests.refusals import refusal
from raft.node.requests.waiters import Waiters
from raft.transport.peer.network import PeerNetwork
from raft.transport.rejections import IN_NO_CLUSTER

Edit = Callable[[Members], Members]
"""A function from the current members to the desired members."""


@define(eq=False)
class Changes:
    """Starts membership changes on the leader, and reports their outcome to the callers."""

    context: NodeContext
    network: PeerNetwork
    core: CoreRequests
    waiters: Waiters
    bootstrap: Callable[[Members], None]
    """Bootstraps a cluster with the given members."""
    check_addresses: Callable[[Members, Members], None]
    """Refuses a change, given the members before and after it, because of their addresses."""

    @property
    def is_empty(self) -> bool:
        """Whether this node knows no members, so that it may bootstrap a cluster."""
        return not self.context.server.configuration.members

    async def found(self, members: Members, timeout_seconds: float) -> None:
        """Bootstrap a cluster of `members`, and wait until a majority has committed that."""
        server = self.context.server
        self.bootstrap(tidied_members(members))
        await self._wait(
            lambda: server.commit_index >= server.log.configuration_index > 0,
            self.context.clock() + timeout_seconds,
            "no majority of the members has answered yet; the node keeps trying. See its status",
        )

    async def change(
        self, edit: Edit, timeout_seconds: float, expected_index: int | None, force: bool
    ) -> None:
        """Change the members to the result of `edit`, and wait until the change is complete.

        If the configuration changes before this change has begun, `edit` is called again.
        """
        deadline = self.context.clock() + timeout_seconds
        accepted: out.Accepted | None = None
        while accepted is None:
            await self._wait(
                self._may_begin, deadline, "the previous configuration is not committed yet"
            )
            log = self.context.server.log
            if expected_index not in (None, log.configuration_index):
                raise ConfigurationInProgress(
                    f"expected_index is {expected_index}, but the current configuration is that "
                    f"of entry {log.configuration_index}; check the current members, then try "
                    "again"
                )
            before = log.configuration.members
            members = tidied_members(edit(before))
            check_positions(member for member in members if member not in before)
            check_members(members)
            _refuse_others(before, members)
            self.check_addresses(before, members)
            if _bare(members) == _bare(before):
                return
            accepted = await self._ask(members, log.configuration_index, force, deadline)
        await self._complete(accepted, members, deadline)

    async def change_one(self, edit: Edit, timeout_seconds: float) -> None:
        """Like `change`, but fail if it adds a member again whose data directory is refused.

        That changes nothing, so the caller would count on a copy that does not exist.
        """
        context, deadline = self.context, self.context.clock() + timeout_seconds
        if self.is_empty:
            remedy = "To bootstrap a new cluster instead, call set_configuration"
            raise ElectionInProgress(f"{context.id} {IN_NO_CLUSTER}. {remedy}")
        updated: list[str] = []

        def recording(before: Members) -> Members:
            updated[:] = edits.updated_ids(before, members := edit(before))
            return members

        await self.change(recording, timeout_seconds, None, False)
        for id in set(updated) - {context.id}:
            until = min(deadline, context.clock() + edits.CONNECT_SECONDS)
            # The change is committed, whatever ends this wait.
            with suppress(RaftError):
                await self._wait(partial(self.network.is_connected, id), until, "")
            found = None if self.network.is_connected(id) else self.network.refusal_of(id)
            if found is not None and found.stale_node(context.id, id) == id:
                raise edits.still_refused(id, found.text)

    async def _complete(self, begun: out.Accepted, wanted: Members, deadline: float) -> None:
        await self._wait(
            lambda: self._ended(begun, wanted),
            deadline,
            "the membership change is still in progress; `status` shows how far it is",
            appended=True,
        )

    def _may_begin(self) -> bool | RaftError:
        server = self.context.server
        leader, configuration = server.state, server.configuration
        if not isinstance(leader, Leader):
            return refusal(self.context, out.Refusal.NOT_LEADER)
        if leader.transfer is not None:
            return refusal(self.context, out.Refusal.TRANSFER_IN_PROGRESS)
        if configuration.is_joint or configuration.target:
            return refusal(self.context, out.Refusal.CHANGE_IN_PROGRESS)
        # Any other obstacle, such as a new term or the pinning of members, lasts one round trip.
        return membership.may_change(server) and membership.knows_voter_liveness(server)

    async def _ask(
        self, members: Members, index: int, force: bool, deadline: float
    ) -> out.Accepted | None:
        """Submit the change to the core. Return its acceptance, or None to try again."""
        server = self.context.server
        answered = self.core.change(members, index, force)
        await self._wait(
            lambda: answered,
            deadline,
            "the node did not process the membership change in time",
            appended=True,
        )
        answer = answered[0]
        if isinstance(answer, out.Accepted):
            return answer
        # Incarnations may have been pinned in the same turn, or this node may have been re-elected.
        overtaken = server.log.configuration_index != index
        early = answer.reason is out.Refusal.CHANGE_IN_PROGRESS
        if (overtaken or early) and self._may_begin() in (True, False):
            # No other caller's change is in progress, so a retry is safe.
            return None
        raise refusal(self.context, answer.reason)

    def _ended(self, begun: out.Accepted, wanted: Members) -> bool | RaftError:
        """Return whether the change is complete, or the error with which it has failed."""
        server, log = self.context.server, self.context.server.log
        is_compacted = begun.start < log.first_index - 1
        if not is_compacted and not log.matches(begun.start, begun.term):
            return Superseded()
        index, configuration = log.configuration_at(server.commit_index)
        if index < begun.start or configuration.is_joint or configuration.target:
            return False
        if _bare(configuration.members) == _bare(wanted):
            return True
        abandoned = self.core.abandoned
        if abandoned and begun.start < abandoned.index <= index:
            return ConfigurationAbandoned(abandoned.server, abandoned.reason)
        return OutcomeUnknown("another change has altered the members since; `status` shows them")

    def _wait(
        self, done: Callable[[], Any], deadline: float, otherwise: str, appended: bool = False
    ) -> Deferred[Any]:
        seconds = max(0.0, deadline - self.context.clock())
        return self.waiters.wait(done, seconds, otherwise, appended)


def _bare(members: Members) -> set[Member]:
    """Return the members without their incarnations, which the cluster pins by itself."""
    return {evolve(member, incarnation="") for member in members}


def _refuse_others(before: Members, members: Members) -> None:
    known = {member.id: member.incarnation for member in before}
    for member in members:
        if known.get(member.id, "") not in ("", member.incarnation):
            raise BadConfiguration(
                f"member {member.id!r}: its incarnation (the id of its data directory) is "
                f"{known[member.id]}, not {member.incarnation}; remove it first, then add it again"
            )
