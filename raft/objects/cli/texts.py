"""What the general commands of `raft` show of a `Durable` class's entries and refusals."""

from __future__ import annotations

import json
from contextlib import suppress

from raft.errors import CommandError
from raft.objects.durable.state.store import FIELDS
from raft.replica import chain


def changed_tables(outcome: bytes) -> dict[str, dict[str, int]]:
    """Count the rows that an entry stores and deletes, by the first name of each field."""
    found: dict[str, dict[str, int]] = {}
    for table, key, row in chain.decode(outcome).writes:
        name = key.decode() if table == FIELDS else table
        if not name.startswith(("$", "_raft_")):
            counts = found.setdefault(name, {"stored": 0, "deleted": 0})
            counts["deleted" if row is None else "stored"] += 1
    return found


def describe_refusal(error: CommandError) -> CommandError:
    """Return the refusal of an index with a sentence instead of its JSON, or else `error`."""
    with suppress(ValueError, LookupError, TypeError):
        found = json.loads(error.detail)
        if error.reason == "$duplicate":
            detail = f"two rows would have the same value in the unique index {found['args'][0]}"
            return CommandError("Duplicate", detail)
        if error.reason == "$reference":
            key, target = (
                json.dumps(found[at], ensure_ascii=False) for at in ("key", "target_key")
            )
            state = "deleted" if found["is_deleted"] else "missing"
            detail = f"the row {key} would refer to the {state} key {target}"
            return CommandError("BrokenReference", f"{detail}, in the index {found['index']}")
    return error
