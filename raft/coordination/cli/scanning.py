"""Gives `raft kv scan` and `raft kv export` the keys of one moment."""

from __future__ import annotations

from typing import Any

from raft.blocking import BlockingClient
from raft.blocking.connections import run
from raft.coordination.pages import scan_at_one_moment
from raft.errors import CommandError, HistoryGone


def scan(client: BlockingClient, prefix: str, after: str | None, expiry: bool) -> list[list[Any]]:
    """See `scan_at_one_moment`."""

    async def read(*words: object) -> Any:
        try:
            return client.read(list(words))
        except CommandError as error:
            if error.reason == "history-gone":
                raise HistoryGone(int(error.detail)) from error
            raise

    return run(scan_at_one_moment(read, prefix, after, expiry))
