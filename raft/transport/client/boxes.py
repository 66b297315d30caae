"""Encoding of client requests and decoding of responses, for all clients; without Twisted."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

from raft.errors import (
    NotAppended,
    PeerRefused,
    RaftError,
    Refused,
)
from raft.interfaces import ReadTerms
from raft.numbering import SESSION_BYTES, OpenedSession, SessionCall
from raft.transport.arguments import (
    NUMBER_END,
    PROTOCOL_VERSION,
    BadValue,
    Result,
    error_from_description,
    unpack_results,
)
from raft.transport.boxes import (
    Box,
    encode_box,
    gather,
    pair,
    spread,
)

ANSWER_BYTES: Final = 64 << 20
"""The largest response that a client takes."""

ANSWER_SHARE: Final = 0.95
"""The node's share of the time left.

The rest is for its response: "too late, and not appended" is worth more than no response.
"""

CHANGING_REQUESTS: Final = frozenset(
    """CloseSessions EndRestore FinalizeUpgrade KeepSessions OpenSession SetConfiguration Skip
    TransferLeadership Write""".split()
)
"""The requests whose outcome is unknown if there is no response."""

TEXT_KEYS: Final = frozenset({"address", "cluster_id", "leader", "name", "server_id"})
INTEGER_KEYS: Final = frozenset(
    "command_bytes index recovered_at results results_bytes switched timeout_us version".split()
)
"""The keys of responses, other than batches, whose values are not bytes."""


class Results(list[Result]):
    """The results of a batch, and the state that they belong to, if that was asked for.

    Attributes:
        last_index: of the last command written, or the last entry that was applied; 0 if the
            node did not say.
        age_seconds: of a read, for how long the node has not known its state to be current.
    """

    last_index = 0
    age_seconds = math.inf


def request_box(name: str, arguments: Mapping[str, object]) -> bytes:
    """Return the box of a request without its tag. An argument that is None is left out."""
    pairs = [(b"_command", name.encode())]
    for key, value in arguments.items():
        if value is not None:
            pairs += spread(
                key.encode(), value if isinstance(value, bytes) else f"{value}".encode()
            )
    return encode_box(pairs)


def response_values(box: Box) -> dict[str, Any]:
    """Return the values of a response that is no batch; raise `BadValue` for a bad integer."""
    values: dict[str, Any] = {}
    for key, value in box.items():
        name = key.decode("ascii", "replace")
        if name in TEXT_KEYS:
            values[name] = value.decode("utf-8", "replace")
        elif name in INTEGER_KEYS:
            values[name] = _whole(value)
        elif "." not in name:
            values[name] = gather(box, key)
    return values


def hello_box(cluster_id: str, pairs: Sequence[tuple[bytes, bytes]] = ()) -> bytes:
    """Return a client's handshake without its tag."""
    return encode_box(
        [
            (b"_command", b"Hello"),
            (b"version", b"%d" % PROTOCOL_VERSION),
            (b"cluster_id", cluster_id.encode()),
            (b"server_id", b""),
            (b"incarnation", b""),
            (b"role", b"client"),
            *pairs,
        ]
    )


def check_hello(version: int, their_cluster: str, cluster_id: str) -> None:
    """Raise `PeerRefused` unless a client of `cluster_id` may use the node that answered so."""
    if version > PROTOCOL_VERSION:
        raise PeerRefused(
            f"the node speaks version {version} of the protocol and this client only "
            f"{PROTOCOL_VERSION}: upgrade the client"
        )
    if cluster_id and their_cluster and cluster_id != their_cluster:
        raise PeerRefused(f"the node belongs to cluster {their_cluster}, not {cluster_id}")


def node_timeout_ms(seconds: float) -> int:
    """Return the timeout that a node gets for a request with `seconds` left."""
    return max(1, int(seconds * 1000 * ANSWER_SHARE))


def read_pairs(terms: ReadTerms) -> bytes:
    """Return the pairs of a `Read` that state its terms."""
    pairs = pair(b"min_index", b"%d" % terms.min_index)
    if terms.consistency:
        pairs += pair(b"consistency", terms.consistency.encode())
    if terms.max_age_seconds is not None:
        # Rounded down: the state is never older than the caller allows.
        pairs += pair(b"max_age_ms", b"%d" % int(terms.max_age_seconds * 1000))
    return pairs


def session_pairs(session: SessionCall) -> bytes:
    """Return the pairs of a `Write` that place its commands in a session."""
    return b"%b%b%b" % (
        pair(b"session", session.id),
        pair(b"first_sequence", b"%d" % session.sequence),
        pair(b"low_mark", b"%d" % session.low_mark),
    )


def opened_session(answer: dict[str, Any]) -> OpenedSession:
    """Return the session that an answer names."""
    session, results = answer["session"], answer["results"]
    if len(session) != SESSION_BYTES or results < 1:
        raise NotAppended("the answer makes no sense: it names no session")
    if not 0 < answer["timeout_us"] < NUMBER_END:
        raise NotAppended("the answer makes no sense: its session lasts for no time there is")
    seconds = answer["timeout_us"] / 1_000_000
    return OpenedSession(session, seconds, results, answer["results_bytes"])


def results_in(box: Box, count: int) -> Results:
    """Return the results of a batch of `count` items."""
    results = Results(unpack_results(gather(box, b"results")))
    if len(results) != count:
        raise BadValue(f"{len(results)} results for {count} items")
    if index := box.get(b"index"):
        results.last_index = _whole(index)
        age_ms = box.get(b"age_ms")
        results.age_seconds = math.inf if age_ms is None else _whole(age_ms) / 1000
    return results


def one_result(box: Box) -> Results:
    """Return the result of a box with one item."""
    return results_in(box, 1)


def _whole(text: bytes) -> int:
    """Return a number of an answer; a huge one would not even be a number of seconds."""
    if not text.isdigit() or len(text) > 19:
        raise BadValue(f"{text[:40]!r} is no whole number")
    return int(text)


def error_in(box: Box) -> RaftError:
    """Return the error that a box stands for."""
    code = box.get(b"_error_code", b"").decode("utf-8", "replace")
    description = box.get(b"_error_description", b"")
    if box.get(b"_error_code") == b"UNHANDLED":
        return Refused("the node does not know this request; upgrade it, and all other nodes")
    return error_from_description(code, description)
