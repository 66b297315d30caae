"""Collection of the status of every node in a cluster."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from itertools import chain
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Any

from attrs import define, evolve, frozen

from raft.blocking import BlockingClient
from raft.cli.cluster_options import Cluster, interruptible
from raft.client.route import FoundCluster
from raft.client.search import BALANCER_TRIES, is_best_at
from raft.errors import RaftError, cause_of
from raft.transport.client.failures import NO_NODE, connect_timed_out
from raft.transport.endpoints import is_same

LONGEST_SECONDS = 5.0
X509_EXPIRED = 10
X509_UNKNOWN_CA = (2, 7, 18, 19, 20, 21)


@frozen
class Row:
    """One node's status, or the error that prevented fetching it.

    `foreign` is a status that was not accepted, because it is from another cluster or from before
    a recovery.
    """

    address: str
    id: str = ""
    status: dict[str, Any] | None = None
    error: str = ""
    foreign: dict[str, Any] | None = None
    has_expired: bool = False
    """Whether the error is that the node's certificate has expired."""
    is_untrusted: bool = False
    """Whether the error is that the node's certificate is from an unknown CA."""
    is_relayed: bool = False
    """Whether the status came through a node that forwards."""

    @property
    def leads(self) -> bool:
        """Whether the node reported that it is the leader."""
        return bool(self.status and self.status.get("role") == "leader")


def gather(cluster: Cluster) -> list[Row]:
    """Return a row for each given endpoint, and for each member that any of those nodes lists.

    The endpoints are queried in parallel. Members that they reveal are queried in further rounds,
    and also through a node that forwards, if there is one.
    """
    rows: dict[str, Row] = {}
    asked: set[str] = set()
    wanted: dict[str, str] = dict.fromkeys(cluster.endpoints, "")
    first, rounds = FoundCluster(), StatusRounds(cluster)
    while wanted:
        asked.update(wanted)
        found = list(of_one_cluster(rounds.ask(wanted), first))
        forwarders = [row.address for row in found if row.status and row.status.get("forward")]
        if may_repeat := bool(forwarders and not rounds.through):
            rounds.through = forwarders[0]
        members: dict[str, str] = {}
        for row in found:
            # Two addresses may lead to the same node. A node that failed may be queried again at
            # the address that the member list gives.
            key = row.id or row.address
            if key not in rows or rows[key].status is None:
                rows[key] = row
            members.update(members_of(row))
        answered = {row.id for row in rows.values() if row.status}
        wanted = {
            address: id
            for id, address in members.items()
            if address and id not in answered and (may_repeat or address not in asked)
        }
        for id, address in members.items():
            if id not in rows and not address:
                rows[id] = Row("", id, None, "the nodes that answer name no client address for it")
            for key in [key for key, row in rows.items() if _is_nameless_at(row, address)]:
                # This endpoint did not answer, but the member list has revealed its id.
                silent = evolve(rows.pop(key), id=id)
                if id not in answered:
                    rows[id] = silent
                if not may_repeat:
                    wanted.pop(address, None)
    return sorted(rows.values(), key=lambda row: (row.id == "", row.id, row.address))


def _is_nameless_at(row: Row, address: str) -> bool:
    return bool(address) and not (row.id or row.status) and is_same(row.address, address)


def ask_all(cluster: Cluster, wanted: dict[str, str]) -> list[Row]:
    """Fetch the status of each address in parallel; `wanted` maps addresses to expected ids."""
    return StatusRounds(cluster).ask(wanted)


@define(eq=False)
class StatusRounds:
    """Fetches statuses in rounds.

    A node that hangs would delay the whole table. So once any node has answered, the others get
    only a part of --timeout, or three times as long as the slowest answer took.

    Attributes:
        through: the address of a node that forwards requests, or "".
    """

    cluster: Cluster
    through: str = ""
    _slowest_seconds: float | None = None

    def ask(self, wanted: dict[str, str]) -> list[Row]:
        """Return a row for each address; `wanted` maps addresses to expected ids."""
        began, arrivals = time.monotonic(), SimpleQueue[Row]()
        asked = [Row(address, id) for address, id in wanted.items()]
        asked += [evolve(row, is_relayed=True) for row in asked if row.id and self.through]
        rows: dict[str, Row] = {}
        with interruptible():
            for row in asked:
                cluster = evolve(
                    self.cluster,
                    endpoints=(self.through,) if row.is_relayed else self.cluster.endpoints,
                )
                # The only given address may be that of a load balancer.
                further = _further_clients(cluster, began) if asked == [Row(row.address)] else ()
                clients = chain([cluster.blocking()], further)
                # The threads of a pool would delay the exit after Ctrl-C.
                Thread(target=_fetch, args=(clients, row, arrivals), daemon=True).start()
            for _ in asked:
                if len([row for row in rows.values() if row.status]) == len(wanted):
                    break
                try:
                    row = arrivals.get(timeout=self._left_seconds(began))
                except Empty:
                    break
                if row.status:
                    self._slowest_seconds = max(
                        self._slowest_seconds or 0, time.monotonic() - began
                    )
                known = rows.get(row.address)
                if known is None or (not known.status and (row.status or not row.is_relayed)):
                    rows[row.address] = row
        waited = round(time.monotonic() - began, 1)
        return [
            rows.get(address)
            or Row(address, id, None, cause_of(connect_timed_out(address, waited)))
            for address, id in wanted.items()
        ]

    def _left_seconds(self, began: float) -> float | None:
        if self._slowest_seconds is None:
            return None
        part = min(max(1.0, self.cluster.timeout_seconds / 3), LONGEST_SECONDS)
        return max(0.0, began + max(part, 3 * self._slowest_seconds) - time.monotonic())


def _fetch(clients: Iterable[BlockingClient], row: Row, arrivals: SimpleQueue[Row]) -> None:
    """Put the row into `arrivals`. Each further client is for another node behind its address."""
    found = evolve(row, error="no answer")
    try:
        for client in clients:
            last = _fetched(client, row)
            found = last if last.status or not found.status else found
            if is_best_at(row.address, last.status) if last.status else NO_NODE not in last.error:
                break
    finally:
        arrivals.put(found)


def _further_clients(cluster: Cluster, began: float) -> Iterator[BlockingClient]:
    for _ in range(BALANCER_TRIES - 1):
        if (left := began + cluster.timeout_seconds - time.monotonic()) > 0:
            yield evolve(cluster, timeout_seconds=left).blocking()


def _fetched(client: BlockingClient, row: Row) -> Row:
    try:
        with client:
            status = client.status(row.id if row.is_relayed else row.address)
        return evolve(row, id=str(status.get("id") or row.id), status=status)
    except RaftError as error:
        code = _verify_code(error)
        return evolve(
            row,
            error=cause_of(error),
            has_expired=code == X509_EXPIRED,
            is_untrusted=code in X509_UNKNOWN_CA,
        )


def _verify_code(error: BaseException | None) -> int:
    """Return OpenSSL's finding about a certificate that has caused `error`, or 0."""
    while error is not None and not hasattr(error, "verify_code"):
        error = error.__cause__ or error.__context__
    return getattr(error, "verify_code", 0)


def of_one_cluster(rows: list[Row], found: FoundCluster) -> Iterator[Row]:
    """Yield `rows`, but replace the row of a node from another cluster with an error row.

    `found` remembers the first cluster id that was seen, also across calls.
    """
    for row in rows:
        said = row.status or {}
        # A node with a misspelled configuration file may have bootstrapped a cluster of its own.
        # Its cluster id therefore counts only after its first commit.
        theirs = str(said.get("cluster_id", "")) if said.get("commit_index", 0) > 1 else ""
        try:
            found.meet(theirs, (said.get("recovered") or {}).get("time", 0))
            yield row
        except RaftError as error:
            yield Row(row.address, "", None, cause_of(error), said)


def members_of(row: Row) -> dict[str, str]:
    """Return the client addresses of the members that the status in `row` lists, by id."""
    listed = row.status.get("members") if row.status else None
    return {
        str(member["id"]): str(member.get("client_address") or "")
        for member in listed or ()
        if isinstance(member, dict) and "id" in member
    }
