"""Asking every node of a cluster for its status."""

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


@frozen
class Row:
    """One node: what it says of itself, or why it says nothing."""

    address: str
    id: str = ""
    status: dict[str, Any] | None = None
    error: str = ""

    @property
    def leads(self) -> bool:
        """Whether it answered as the leader."""
        return bool(self.status and self.status.get("role") == "leader")


def gather(cluster: Cluster) -> list[Row]:
    """Return a row for each node given and for each member that any of them knows.

    All are asked at the same time, members once they are known.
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
            # Two addresses may lead to one node; one that failed may be asked again by name.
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
                rows[id] = Row("", id, None, "the cluster knows no client address of it")
            for key in [key for key, row in rows.items() if _is_nameless_at(row, address)]:
                # Given by address, did not answer, and is known by name now.
                silent = evolve(rows.pop(key), id=id)
                if id not in answered:
                    rows[id] = silent
                wanted.pop(address, None)
    return sorted(rows.values(), key=lambda row: (row.id == "", row.id, row.address))


def _is_nameless_at(row: Row, address: str) -> bool:
    return bool(address) and not (row.id or row.status) and is_same(row.address, address)


def ask_all(cluster: Cluster, wanted: dict[str, str]) -> list[Row]:
    """Ask each address for its status; `wanted` gives the ids that are expected there."""
    rows = {address: Row(address, id, None, "no answer") for address, id in wanted.items()}

    def ask(client: BlockingClient, address: str, id: str) -> None:
        try:
            with client:
                status = client.status(address)
            rows[address] = Row(address, str(status.get("id") or id), status)
        except RaftError as error:
            rows[address] = Row(address, id, None, cause_of(error))

    # A node that hangs delays the whole table, so it gets only a part of a long --timeout.
    seconds = min(max(1.0, cluster.timeout_seconds / 3), LONGEST_SECONDS)
    # Threads of a pool would hold up the end after Ctrl-C.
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


def of_one_cluster(rows: list[Row], found: FoundCluster) -> Iterator[Row]:
    """Yield `rows`; a node of another cluster than the first one is not believed."""
    for row in rows:
        said = row.status or {}
        # Before its first commit a node may have founded a cluster by a misspelt file.
        theirs = str(said.get("cluster_id", "")) if said.get("commit_index", 0) > 1 else ""
        try:
            found.meet(theirs, (said.get("recovered") or {}).get("time", 0))
            yield row
        except RaftError as error:
            yield Row(row.address, "", None, cause_of(error))


def members_of(row: Row) -> dict[str, str]:
    """Return the client addresses of the members that `row` knows, by id."""
    listed = row.status.get("members") if row.status else None
    return {
        str(member["id"]): str(member.get("client_address") or "")
        for member in listed or ()
        if isinstance(member, dict) and "id" in member
    }
