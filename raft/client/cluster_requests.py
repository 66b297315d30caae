"""Administrative requests, shared by all clients. `RaftClient` documents their guarantees."""

from __future__ import annotations

from collections.abc import Awaitable, Iterable
from contextlib import suppress
from typing import Any, Final

from attrs import frozen

from raft.client.links import Link, Remaining
from raft.client.member_changes import Edit, MemberLike, members_of, packed_members
from raft.client.route import client_address
from raft.client.search import BALANCER_TRIES, NodeSearch, as_mapping, is_best_at
from raft.core import member_edits as edits
from raft.errors import (
    ConfigurationInProgress,
    Diverged,
    NotAppended,
    NotApplied,
    OutcomeUnknown,
    Timeout,
    cause_of,
)
from raft.runtime.arguments import require_text

BACKUP_SECONDS: Final = 60.0
RESTORE_SECONDS: Final = 600.0
SKIP_SECONDS: Final = 10.0
SNAPSHOT_SECONDS: Final = 600.0
"""The default timeouts. The timeout of a backup covers only the time until a node begins it."""

POLL_SECONDS: Final = 0.2


def no_progress(_: int) -> None:
    """Do nothing. This is the default progress callback."""


def timed(link: Link, name: str, seconds: float, /, **arguments: Any) -> Awaitable[dict[str, Any]]:
    """Send a request with a timeout of `seconds`, which is also passed to the node."""
    return link.request(name, seconds, timeout_ms=max(1, int(seconds * 1000)), **arguments)


@frozen
class ClusterRequests:
    """The requests that are neither commands nor queries."""

    search: NodeSearch[Any]

    async def leader(self, remaining: Remaining) -> tuple[str, str]:
        """Return the leader's id and its client address."""
        return await self.search.ask(self.search.leader_of, remaining)

    async def status(self, remaining: Remaining, server: str | None) -> dict[str, object]:
        """Return the status of `server`, an id or an address, or of any node that answers."""
        if server is None:
            return await self.search.ask(self._status, remaining)
        return as_mapping((await self._ask_member(server, "Status", remaining))["status"])

    async def leader_status(self, remaining: Remaining) -> dict[str, object]:
        """Return the leader's status."""

        async def step(link: Link, seconds: float) -> dict[str, object]:
            status = await self._status(await self.search.leading(link, seconds), seconds)
            if not link.relays or (leader := status.get("leader")) in ("", link.server):
                return status
            answer = await timed(link, "Status", max(remaining() / 2, 0.001), to=leader)
            return as_mapping(answer["status"])

        return await self.search.ask(step, remaining)

    async def get_entry(self, remaining: Remaining, index: int) -> dict[str, object]:
        """Return a committed entry."""

        async def step(link: Link, seconds: float) -> dict[str, object]:
            answer = await self.search.small(link, "GetEntry", seconds, index=index)
            return as_mapping(answer["entry"])

        return await self.search.ask(step, remaining)

    async def take_snapshot(self, remaining: Remaining, server: str) -> int:
        """Take a snapshot on `server`; return its last index."""
        return (await self.snapshot(remaining, server, "TakeSnapshot"))[0]

    async def snapshot(
        self, remaining: Remaining, server: str, name: str, accept_loss: bool = False
    ) -> tuple[int, str]:
        """Take a snapshot with the request `name`; return its last index and a warning."""
        try:
            consent = {"accept_loss": True} if accept_loss else {}
            answer = await self._ask_member(server, name, remaining, **consent)
            return int(answer["index"]), answer.get("warning") or ""
        except OutcomeUnknown as error:
            raise NotAppended(cause_of(error)) from None

    async def check_start(self, remaining: Remaining, server: str) -> str:
        """Return why `server` could not start with its present files, or ""."""
        return str((await self._ask_member(server, "CheckStart", remaining))["obstacle"])

    async def transfer_leadership(self, remaining: Remaining, target: str) -> str:
        """Transfer the leadership; return the new leader's id."""
        require_text("target", target)
        return str((await self._order(remaining, "TransferLeadership", target=target))["leader"])

    async def skip(self, remaining: Remaining, index: int) -> int:
        """Make all nodes skip entry `index`; return the index of the skip entry."""
        return int((await self._order(remaining, "Skip", index=index))["index"])

    async def finalize_upgrade(self, remaining: Remaining) -> bool:
        """Switch to the new version or schema; return whether one was pending."""

        async def step(link: Link, seconds: float) -> dict[str, Any]:
            # While the leader is sought, no failure leaves the outcome unknown.
            try:
                await self.search.leading(link, seconds)
            except Diverged as error:
                raise self.search.passed_over(link, error) from None
            except (OutcomeUnknown, Timeout) as error:
                raise NotAppended(f"finding the leader failed: {cause_of(error)}") from error
            # The node gives up first, so that its reason arrives.
            left = max(remaining(), 0.001)
            timeout_ms = max(1, int(1000 * max(left - 0.25, left * 0.9)))
            return await link.request("FinalizeUpgrade", left, timeout_ms=timeout_ms)

        return bool((await self.search.order(step, remaining))["switched"])

    async def set_configuration(
        self,
        remaining: Remaining,
        members: Iterable[MemberLike],
        replace: bool = False,
        expected_index: int | None = None,
        force: bool = False,
    ) -> None:
        """Add or update `members`, or with `replace` set the whole member list."""
        given = {"replace": replace, "force": force}
        options: dict[str, Any] = {name: True for name, wanted in given.items() if wanted}
        if expected_index is not None:
            options["expected_index"] = expected_index
        await self._order(remaining, "SetConfiguration", members=packed_members(members), **options)

    async def edit_members(self, remaining: Remaining, edit: Edit) -> None:
        """Apply `edit` to the leader's member list, as a compare-and-set on its index.

        If the configuration has changed in between, the list is fetched and edited again.
        `ConfigurationInProgress` is raised if another change is still unfinished.
        """
        seen = -1
        while True:
            status = await self.leader_status(remaining)
            index = status.get("configuration_index")
            if not isinstance(index, int) or not index:
                raise NotApplied("the node knows no members: it does not belong to a cluster yet")
            members = edit(before := members_of(status))
            try:
                await self.set_configuration(remaining, members, True, index)
            except ConfigurationInProgress:
                # Retry, because the leader may just have recorded incarnations, or the status came
                # from a lagging follower. If the index is unchanged, another change really is in
                # progress.
                if index == seen or status.get("target") or status.get("joint"):
                    raise
                seen = index
            else:
                return await self._check_accepted(remaining, edits.updated_ids(before, members))

    async def _check_accepted(self, remaining: Remaining, ids: list[str]) -> None:
        """Raise `BadConfiguration` if the leader refuses the data directory of one of `ids`.

        Adding a node that is a member already changes nothing, and so proves nothing.
        """
        absent: list[Any] = []
        end = max(0.0, remaining() - edits.CONNECT_SECONDS)
        # The change has succeeded, so a status that does not come is not an error.
        with suppress(Timeout):
            while ids:
                rows: Any = (await self.leader_status(remaining)).get("members") or ()
                absent = [it for it in rows if it["id"] in ids and not it.get("connected", True)]
                if not absent or remaining() <= end + POLL_SECONDS:
                    break
                await self.search.links.sleep(POLL_SECONDS)
        for row in absent:
            if row.get("stale_node") == row["id"]:
                raise edits.still_refused(row["id"], row["refusal"])

    async def _order(self, remaining: Remaining, name: str, **arguments: Any) -> dict[str, Any]:
        async def step(link: Link, seconds: float) -> dict[str, Any]:
            await self.search.require_answer(link, seconds)
            try:
                return await timed(link, name, max(remaining(), 0.001), **arguments)
            except Diverged as error:
                has_led, link.leads = link.leads, False
                if has_led:
                    raise
                raise self.search.passed_over(link, error) from None

        return await self.search.order(step, remaining)

    async def _status(self, link: Link, seconds: float) -> dict[str, object]:
        return as_mapping((await self.search.small(link, "Status", seconds))["status"])

    async def _ask_member(
        self, server: str, name: str, remaining: Remaining, **arguments: object
    ) -> dict[str, Any]:
        """Send a request to `server`, an id or an address, directly or through another node."""
        require_text("server", server)
        search = self.search

        async def find(link: Link, seconds: float) -> tuple[Link, str]:
            status = await self._status(link, seconds)
            for _ in range(BALANCER_TRIES - 1):
                if server == link.server or not link.relays or is_best_at(link.address, status):
                    break
                search.links.retire(link)
                link = await search.reach(link.address, remaining)
                status = await self._status(link, max(remaining(), 0.001))
            if server == link.server and link.relays:
                return link, link.address
            return link, client_address(server, status)

        address = server
        if ":" not in server:
            link, address = await self.search.ask(find, remaining)
            if link.relays:
                # If that node cannot reach the member, this client may still be able to.
                with suppress(NotAppended):
                    return await timed(link, name, max(remaining(), 0.001), to=server, **arguments)
        direct: Link = await self.search.reach(address, remaining)
        if name == "Status":
            return await self.search.small(direct, name, max(remaining(), 0.001))
        return await direct.request(name, max(remaining(), 0.001), **arguments)
