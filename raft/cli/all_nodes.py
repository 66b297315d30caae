"""Collection of the status of every node in a cluster."""

from __future__ import annotations

from collections.abc import Iterator
from threading import Thread
from typing import Any

from attrs import evolve, frozen

from raft.blocking import BlockingClient
from raft.cli.cluster_options import Cluster, interruptible
from raft.client.route import FoundCluster
from raft.client.search import is_same
from raft.errors import RaftError, cause_of

LONGEST_SECONDS = 5.0
X509_EXPIRED = 10


@frozen
class Row:
    """One node's status, or the error that prevented fetching it.

    `splits` are the problems of that kind that a node reports whose status is not accepted.
    """

    address: str
    id: str = ""
    status: dict[str, Any] | None = None
    error: str = ""
    splits: tuple[dict[str, Any], ...] = ()
    has_expired: bool = False
    """Whether the error is that the node's certificate has expired."""

    @property
    def leads(self) -> bool:
        """Whether the node reported that it is the leader."""
        return bool(self.status and self.status.get("role") == "leader")


def gather(cluster: Cluster) -> list[Row]:
    """Return a row for each given endpoint, and for each member that any of those nodes lists.

    The endpoints are queried in parallel. Members that they reveal are queried in further rounds.
    """
    rows: dict[str, Row] = {}
    asked: set[str] = set()
    wanted: dict[str, str] = dict.fromkeys(cluster.endpoints, "")
    first = FoundCluster()
    while wanted:
        asked.update(wanted)
        found = of_one_cluster(ask_all(cluster, wanted), first)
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
            if address and id not in answered and address not in asked
        }
        for id, address in members.items():
            if id not in rows and not address:
                rows[id] = Row("", id, None, "the cluster has no client address for this node")
            for key in [key for key, row in rows.items() if _is_nameless_at(row, address)]:
                # This endpoint did not answer, but the member list has revealed its id.
                silent = evolve(rows.pop(key), id=id)
                if id not in answered:
                    rows[id] = silent
                wanted.pop(address, None)
    return sorted(rows.values(), key=lambda row: (row.id == "", row.id, row.address))


def _is_nameless_at(row: Row, address: str) -> bool:
    return bool(address) and not (row.id or row.status) and is_same(row.address, address)


def ask_all(cluster: Cluster, wanted: dict[str, str]) -> list[Row]:
    """Fetch the status of each address in parallel; `wanted` maps addresses to expected ids."""
    rows = {address: Row(address, id, None, "no answer") for address, id in wanted.items()}

    def ask(client: BlockingClient, address: str, id: str) -> None:
        try:
            with client:
                status = client.status(address)
            rows[address] = Row(address, str(status.get("id") or id), status)
        except RaftError as error:
            rows[address] = Row(address, id, None, cause_of(error), has_expired=_is_expiry(error))

    # A node that hangs delays the whole table, so it gets only a part of a long --timeout.
    seconds = min(max(1.0, cluster.timeout_seconds / 3), LONGEST_SECONDS)
    # These are daemon threads, because the threads of a pool would delay the exit after Ctrl-C.
    threads = [
        Thread(
            target=ask, args=(cluster.blocking(connect_timeout_seconds=seconds), *each), daemon=True
        )
        for each in wanted.items()
    ]
    with interruptible():
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    return list(rows.values())


def _is_expiry(error: BaseException | None) -> bool:
    """Return whether `error` was caused by OpenSSL's finding that a certificate has expired."""
    while error is not None and getattr(error, "verify_code", None) != X509_EXPIRED:
        error = error.__cause__ or error.__context__
    return error is not None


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
            splits = tuple(each for each in said.get("problems", ()) if each["kind"] == "split")
            yield Row(row.address, "", None, cause_of(error), splits)


def members_of(row: Row) -> dict[str, str]:
    """Return the client addresses of the members that the status in `row` lists, by id."""
    listed = row.status.get("members") if row.status else None
    return {
        str(member["id"]): str(member.get("client_address") or "")
        for member in listed or ()
        if isinstance(member, dict) and "id" in member
    }
