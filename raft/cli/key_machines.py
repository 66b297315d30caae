"""Tells the key-value store from the coordination machine, since `raft kv` serves both."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import click

from raft.blocking import BlockingClient
from raft.errors import CommandError, CommandFailed


def usage_of(client: BlockingClient) -> dict[Any, Any] | None:
    """Return the coordination machine's usage and limits, or None for any other state machine."""
    try:
        found = client.read(["usage"], consistency="local")
    except (CommandError, CommandFailed) as error:
        if getattr(error, "reason", "") == "not-ready":
            raise
        return None
    return found if isinstance(found, dict) and "limits" in found else None


@contextmanager
def needing_upgrade(what: str) -> Iterator[None]:
    """Explain the refusal of a query by a node whose release lacks one of its options."""
    try:
        yield
    except CommandError as error:
        if error.reason != "bad-command":
            raise
        raise click.ClickException(f"{what} needs this release of txraft on all nodes") from error
