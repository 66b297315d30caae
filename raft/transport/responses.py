"""The response to each request, as a table that needs no Twisted.

`raft.transport.commands` makes its AMP declarations from it. A client without Twisted finds here
how to decode a response, and what it means if there is none.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, Literal

from attrs import frozen

Kind = Literal["boolean", "bytes", "integer", "large_bytes", "text"]


@frozen
class Response:
    """The response to one request.

    Attributes:
        kinds: the type of each key, in the order of the wire. An optional key ends with `?`.
        changes: whether the request changes anything. If so, its outcome is unknown without a
            response.
        is_batch: whether it holds the results of a batch, which have a decoder of their own.
    """

    kinds: Mapping[str, Kind]
    changes: bool = False
    is_batch: bool = False

    def fields(self) -> Iterator[tuple[str, Kind, bool]]:
        """Yield each key, its type, and whether it is optional."""
        for key, kind in self.kinds.items():
            yield key.removesuffix("?"), kind, key.endswith("?")


RESPONSES: Final = {
    "Hello": Response(
        {
            "version": "integer",
            "cluster_id": "text",
            "server_id": "text",
            "incarnation": "text",
            "oldest_machine?": "integer",
            "newest_machine?": "integer",
            "schema?": "text",
            "release?": "text",
            "engine?": "text",
            "withheld?": "text",
            "skipped?": "text",
            "life_count?": "integer",
            "lives?": "text",
            "excluded_index?": "integer",
            "term?": "integer",
            "digests?": "integer",
            "committed?": "boolean",
            "member_index?": "integer",
            "is_new?": "boolean",
            "new_cluster?": "boolean",
            "command_bytes?": "integer",
            "recovered_at?": "integer",
            "reports?": "boolean",
            "progress?": "boolean",
            "unanswered?": "boolean",
            "relays?": "boolean",
            "machine?": "text",
            "client_address?": "text",
            "incarnations?": "text",
            "encryption?": "text",
            "cluster?": "text",
        }
    ),
    "Write": Response({"results": "large_bytes", "index?": "integer"}, changes=True, is_batch=True),
    "OpenSession": Response(
        {
            "session": "bytes",
            "timeout_us": "integer",
            "results": "integer",
            "results_bytes": "integer",
        },
        changes=True,
    ),
    "KeepSessions": Response({"present": "large_bytes"}, changes=True),
    "CloseSessions": Response({"present": "large_bytes"}, changes=True),
    "Read": Response(
        {"results": "large_bytes", "index?": "integer", "age_ms?": "integer"}, is_batch=True
    ),
    "Wait": Response(
        {"results": "large_bytes", "index?": "integer", "age_ms?": "integer"}, is_batch=True
    ),
    "Status": Response({"status": "large_bytes"}),
    "Leader": Response(
        {
            "leader": "text",
            "address": "text",
            "members?": "large_bytes",
            "querying?": "large_bytes",
            "forwards?": "boolean",
        }
    ),
    "SetConfiguration": Response({}, changes=True),
    "GetEntry": Response({"entry": "large_bytes"}),
    "TransferLeadership": Response({"leader": "text"}, changes=True),
    "BeginBackup": Response({"name": "text", "meta": "large_bytes", "warning?": "text"}),
    "BackupPiece": Response({"piece": "large_bytes"}),
    "EndBackup": Response({}),
    "BeginRestore": Response({}),
    "BeginHeldRestore": Response({}),
    "RestorePiece": Response({}),
    "EndRestore": Response({"index": "integer"}, changes=True),
    "Skip": Response({"index": "integer"}, changes=True),
    "FinalizeUpgrade": Response({"switched": "integer"}, changes=True),
    "TakeSnapshot": Response({"index": "integer", "warning?": "text"}),
    "FreeLog": Response({"index": "integer", "warning?": "text"}),
    "CheckStart": Response({"obstacle": "text"}),
}


def _keys_of(wanted: Kind) -> frozenset[str]:
    plain = (each for each in RESPONSES.values() if not each.is_batch)
    return frozenset(key for each in plain for key, kind, _ in each.fields() if kind == wanted)


CHANGING_REQUESTS: Final = frozenset(name for name, each in RESPONSES.items() if each.changes)
"""The requests whose outcome is unknown if there is no response."""

TEXT_KEYS: Final = _keys_of("text")
INTEGER_KEYS: Final = _keys_of("integer")
"""The keys of responses, other than batches, that a client without Twisted converts from bytes."""
