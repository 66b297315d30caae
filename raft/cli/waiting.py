"""The line with which a command says what it is waiting for."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Event, Thread

import click

from raft.cli.all_nodes import Row, gather
from raft.cli.cluster_options import Cluster
from raft.cli.tables import printable
from raft.errors import RaftError

QUIET_SECONDS = 3.0


@contextmanager
def waiting(
    what: str, seconds: float | None, cluster: Cluster | None = None, is_transfer: bool = False
) -> Iterator[None]:
    """If the block takes some seconds, say once that it waits for `what`, at most for `seconds`.

    The line includes what keeps `cluster` from serving. A transfer is normally long, so it gets a
    line only if there is such a cause.
    """
    is_done = Event()

    def watch() -> None:
        while not is_done.wait(QUIET_SECONDS):
            cause = ""
            # The command's own request reports an error.
            with suppress(RaftError):
                cause = "" if cluster is None else obstacle(gather(cluster))
            if (cause or not is_transfer) and not is_done.is_set():
                limit = "" if seconds is None else f" up to {seconds:g} s"
                line = f"raft: waiting{limit} for {what}{cause and '; '}{cause.rstrip('.')}."
                click.echo(printable(line), err=True)
                return

    (thread := Thread(target=watch, daemon=True)).start()
    try:
        yield
    finally:
        is_done.set()
        # Without requests it ends at once, and a caller may be about to fork.
        if cluster is None:
            thread.join()


def obstacle(rows: Sequence[Row]) -> str:
    """Return why the cluster of these nodes takes no writes, or ""."""
    statuses = [row.status for row in rows if row.status]
    if not statuses:
        return f"no node has answered: {rows[0].error}"
    for status in statuses:
        if status.get("role") == "leader":
            return f"writes fail: {status['outage']['cause']}" if status.get("outage") else ""
    if leader := next(filter(None, (each.get("leader") for each in statuses)), ""):
        return f"the leader, {leader}, does not answer"
    # A member knows more than a node that waits to be added.
    status = max(statuses, key=lambda each: bool(each.get("members")))
    reason = status.get("leaderless_reason") or status.get("failure") or "it does not run"
    return f"{status['id']} knows no leader: {reason}"
