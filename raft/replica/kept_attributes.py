"""The attributes of optional interfaces that a snapshot keeps for a hand-written state machine.

The log has set them, and not a command, so a `snapshot` method easily leaves them out.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from raft.replica.machine import Machine

Attributes = dict[str, int | bytes | None]

_MOST_SCHEMA_BYTES: Final = 32_768
"""A snapshot's header must stay below twice this size."""


def attributes_of(machine: Machine) -> Attributes:
    """Return the attributes to save with a snapshot of `machine`."""
    found: Attributes = {}
    if not machine.is_hand_written:
        return found
    if (quota := machine.quota) is not None:
        found.update(quota_bytes=quota.quota_bytes, inherited_bytes=quota.inherited_bytes)
    if (schemas := machine.schemas) is not None:
        schema = schemas.active_schema
        found.update({"active_schema": schema} if len(schema) <= _MOST_SCHEMA_BYTES else {})
    return {name: it for name, it in found.items() if it is None or type(it) in (int, bytes)}


def put_back(machine: object, saved: Attributes) -> None:
    """Give a restored state machine the `saved` attributes that it has not brought back."""
    for name, value in saved.items():
        # A property computes the value from the restored state.
        with suppress(AttributeError):
            if getattr(machine, name) != value:
                setattr(machine, name, value)
