"""The `Hello` handshake, in which both ends identify themselves and check that they match.

Nothing else on a peer connection is trusted before the handshake. Both sides validate it: the
listener checks the `Hello`, and the dialler checks the response.

A `Hello` includes the sender's address, so that a node that knows no members yet can reply.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from attrs import Factory, frozen

from raft.errors import PeerRefused
from raft.formats.start_history import KEPT, StartHistory
from raft.transport.arguments import describe_error
from raft.transport.boxes import Box, encode_box
from raft.transport.commands import PROTOCOL_VERSION
from raft.transport.wire import BadMessage

NAME_BYTES: Final = 255
"""The longest id in a handshake, in UTF-8 bytes."""
TERM_DIGITS: Final = 19
ADDRESS_BYTES: Final = 512
"""The longest address in a handshake, in UTF-8 bytes."""
SKIPPED_LIMIT: Final = 32
"""The maximum number of skipped entries that a handshake names."""


@frozen
class Identity:
    """What this node says about itself in a handshake.

    Attributes:
        cluster_id: the cluster's id, or empty until the node belongs to a cluster.
        address: the node's peer address, at which a node that knows no members yet replies.
        versions: the oldest and the newest version that its state machine supports.
        start_history: the recent starts from its data directory.
        term: the latest durable term, or 0 to omit it.
        digests: the digest format that the node compares, or 0.
        committed: whether the node knows that a leader of its cluster has committed an entry.
        member_index: the index of the committed configuration that names this data directory as a
            member, or 0.
        command_bytes: the size of the largest command that it accepts from clients, or 0.
        recovered_at: when its cluster was recovered from a survivor, in seconds since 1970, or 0.
        is_new: whether its log has no entry from a leader yet.
        founders: the peer addresses of the initial members in this node's configuration file.
            They are not sent.
    """

    cluster_id: str
    server_id: str
    incarnation: str
    address: str = ""
    versions: tuple[int, int] = (1, 1)
    start_history: StartHistory = StartHistory()
    term: int = 0
    digests: int = 0
    committed: bool = False
    member_index: int = 0
    command_bytes: int = 0
    recovered_at: int = 0
    is_new: bool = False
    founders: Mapping[str, str] = Factory(dict)
    reports: bool = False
    """Whether the node sends and accepts `Report`."""
    schema: str = ""
    """The fingerprint of the state machine's schema, if it has one."""
    release: str = ""
    """The version of txraft. Release 0.1.0 does not send one."""
    engine: str = ""
    """The name and version of the library that executes the state machine's commands."""
    withheld: tuple[str, ...] = ()
    """The entries that the node asks leaders not to append; see `raft.node.upgrades.policy`."""
    abilities: str = ""
    """A fingerprint of the stored data that the code of a replicated class can read."""
    skipped: tuple[tuple[int, int], ...] = ()
    """The latest skipped entries, each with a term; see `raft.node.log.skip_entries`."""
    validators: str = ""
    """A fingerprint of the validators and hooks in the stored values of a replicated class."""


@frozen
class Handshake:
    """What the other side said about itself in a handshake. It has not been validated.

    `role` is `peer` or `client`. `target` is the id of the node that the sender wants to reach, or
    empty. In a response, `excluded_index` is the index of a committed configuration that no longer
    includes the dialling node; otherwise it is 0. The other fields are as in `Identity`.
    """

    version: int
    cluster_id: str
    server_id: str
    incarnation: str
    role: str = "peer"
    target: str = ""
    address: str = ""
    versions: tuple[int, int] = (1, 1)
    start_history: StartHistory = StartHistory()
    excluded_index: int = 0
    term: int = 0
    digests: int = 0
    committed: bool = False
    member_index: int = 0
    command_bytes: int = 0
    recovered_at: int = 0
    is_new: bool = False
    reports: bool = False
    schema: str = ""
    release: str = ""
    engine: str = ""
    withheld: tuple[str, ...] = ()
    abilities: str = ""
    skipped: tuple[tuple[int, int], ...] = ()
    validators: str = ""


def encode_handshake(identity: Identity, role: str, target: str, ask: bytes) -> bytes:
    """Encode a `Hello` request with the AMP tag `ask`."""
    return encode_box(
        [
            (b"_ask", ask),
            (b"_command", b"Hello"),
            *_names(identity),
            (b"role", role.encode()),
            (b"target", target.encode()),
            (b"address", identity.address.encode()),
            *_versions(identity),
            *_start_history(identity),
            *_term(identity),
            *_committed(identity),
        ]
    )


def encode_answer(identity: Identity, ask: bytes, excluded_index: int = 0) -> bytes:
    """Encode the response to the `Hello` with the AMP tag `ask`."""
    pairs = [(b"_answer", ask), *_names(identity), *_versions(identity), *_start_history(identity)]
    pairs += _term(identity)
    if excluded_index:
        pairs.append((b"excluded_index", b"%d" % excluded_index))
    if identity.digests:
        pairs.append((b"digests", b"%d" % identity.digests))
    if identity.reports:
        pairs.append((b"reports", b"True"))
    if identity.command_bytes:
        pairs.append((b"command_bytes", b"%d" % identity.command_bytes))
    if identity.recovered_at:
        pairs.append((b"recovered_at", b"%d" % identity.recovered_at))
    return encode_box(pairs + _committed(identity))


def encode_refusal(reason: str, ask: bytes, is_outlived: bool = False) -> bytes:
    """Return the box that refuses a `Hello`.

    `is_outlived` tells the dialling node that its cluster knows it by another data directory.
    """
    pairs = [
        (b"_error", ask),
        (b"_error_code", PeerRefused.code.encode()),
        (b"_error_description", describe_error(PeerRefused(reason))),
    ]
    return encode_box([*pairs, (b"outlived", b"True")] if is_outlived else pairs)


def reports_outlived(box: Box) -> bool:
    """Return whether the refusal in `box` says that this node's data directory is stale."""
    return box.get(b"outlived") == b"True"


def _names(identity: Identity) -> list[tuple[bytes, bytes]]:
    return [
        (b"version", b"%d" % PROTOCOL_VERSION),
        (b"cluster_id", identity.cluster_id.encode()),
        (b"server_id", identity.server_id.encode()),
        (b"incarnation", identity.incarnation.encode()),
    ]


def _versions(identity: Identity) -> list[tuple[bytes, bytes]]:
    """Return the pairs that describe the node's software, omitting those with default values."""
    oldest, newest = identity.versions
    texts = {
        b"schema": identity.schema,
        b"release": identity.release,
        b"engine": identity.engine,
        b"withheld": " ".join(identity.withheld),
        b"abilities": identity.abilities,
        b"validators": identity.validators,
        b"skipped": " ".join(f"{index}:{term}" for index, term in identity.skipped),
    }
    pairs = [(key, text.encode()) for key, text in texts.items() if text]
    if newest == 1:
        return pairs
    return [*pairs, (b"oldest_machine", b"%d" % oldest), (b"newest_machine", b"%d" % newest)]


def _start_history(identity: Identity) -> list[tuple[bytes, bytes]]:
    """Return the pairs of the data directory's start history, or none if it is unknown."""
    start_history = identity.start_history
    if not start_history.count:
        return []
    return [
        (b"life_count", b"%d" % start_history.count),
        (b"lives", " ".join(start_history.names).encode()),
    ]


def _term(identity: Identity) -> list[tuple[bytes, bytes]]:
    return [(b"term", b"%d" % identity.term)] if identity.term else []


def _committed(identity: Identity) -> list[tuple[bytes, bytes]]:
    pairs = [(b"committed", b"True")] if identity.committed else []
    if identity.is_new:
        pairs.append((b"is_new", b"True"))
    if identity.member_index:
        pairs.append((b"member_index", b"%d" % identity.member_index))
    return pairs


def read_handshake(box: Box) -> Handshake:
    """Parse a `Hello`, or the response to one.

    Raises:
        BadMessage: a key is missing or unreadable.
    """
    versions = (1, 1)
    if b"newest_machine" in box:
        versions = _number(box, b"oldest_machine"), _number(box, b"newest_machine")
        if not 1 <= versions[0] <= versions[1]:
            raise BadMessage(
                f"Hello: invalid range of state machine versions {versions[0]} to {versions[1]}"
            )
    return Handshake(
        _number(box, b"version"),
        _text(box, b"cluster_id"),
        _text(box, b"server_id"),
        _text(box, b"incarnation"),
        _text(box, b"role") if b"role" in box else "peer",
        _text(box, b"target") if b"target" in box else "",
        _text(box, b"address", ADDRESS_BYTES) if b"address" in box else "",
        versions,
        _read_start_history(box),
        _number(box, b"excluded_index", TERM_DIGITS) if b"excluded_index" in box else 0,
        _number(box, b"term", TERM_DIGITS) if b"term" in box else 0,
        _number(box, b"digests") if b"digests" in box else 0,
        box.get(b"committed") == b"True",
        _number(box, b"member_index", TERM_DIGITS) if b"member_index" in box else 0,
        _number(box, b"command_bytes") if b"command_bytes" in box else 0,
        _number(box, b"recovered_at", TERM_DIGITS) if b"recovered_at" in box else 0,
        box.get(b"is_new") == b"True",
        box.get(b"reports") == b"True",
        _text(box, b"schema") if b"schema" in box else "",
        _text(box, b"release") if b"release" in box else "",
        _text(box, b"engine") if b"engine" in box else "",
        tuple(_text(box, b"withheld").split()) if b"withheld" in box else (),
        _text(box, b"abilities") if b"abilities" in box else "",
        _read_skipped(box),
        _text(box, b"validators") if b"validators" in box else "",
    )


def _read_skipped(box: Box) -> tuple[tuple[int, int], ...]:
    def number(text: bytes) -> int:
        return _number({b"skipped": text}, b"skipped", TERM_DIGITS)

    pairs = (each.partition(b":") for each in box.get(b"skipped", b"").split()[:SKIPPED_LIMIT])
    return tuple((number(index), number(term or b"0")) for index, _, term in pairs)


def _read_start_history(box: Box) -> StartHistory:
    if b"life_count" not in box:
        return StartHistory()
    start_history = StartHistory(
        _number(box, b"life_count"), tuple(_text(box, b"lives").split(" "))
    )
    if not 0 < len(start_history.names) <= min(KEPT, start_history.count):
        raise BadMessage(
            f"Hello: the peer's start history is invalid: it lists {len(start_history.names)} "
            f"start ids for {start_history.count} starts"
        )
    return start_history


def _number(box: Box, key: bytes, most_digits: int = 10) -> int:
    text = _text(box, key)
    if not text.isascii() or not text.isdigit() or len(text) > most_digits:
        raise BadMessage(
            f"Hello: {key.decode()} is {text!r}, not a number of at most {most_digits} digits"
        )
    return int(text)


def _text(box: Box, key: bytes, limit_bytes: int = NAME_BYTES) -> str:
    value = box.get(key)
    if value is None:
        raise BadMessage(f"Hello lacks {key.decode()}")
    if len(value) > limit_bytes:
        raise BadMessage(
            f"Hello: {key.decode()} has {len(value)} bytes, but at most {limit_bytes} are allowed"
        )
    try:
        text = value.decode("utf-8")
    except UnicodeDecodeError as error:
        raise BadMessage(f"Hello: {key.decode()} is not UTF-8") from error
    if not text.isprintable():
        # The text appears in logs and status pages, where a newline could forge lines.
        raise BadMessage(f"Hello: {key.decode()} is {text!r}: it must be printable")
    return text


def _left_behind(ours: str, theirs: str) -> str:
    """Return the rejection reason for two nodes that a disaster recovery has separated.

    `ours` and `theirs` are their cluster ids, which differ only in the suffix that a recovery adds.
    """
    remedy = (
        "if both sides have had a leader since, back up both first; then, on the node that was "
        "left behind, empty the data directory, remove [[members]] from its file, start it, and "
        "let it join again (raft join)"
    )
    if "+" not in theirs:
        return f"its cluster {theirs} was recovered as {ours} without it: {remedy}"
    if "+" not in ours:
        return f"this server's cluster {ours} was recovered as {theirs} without it: {remedy}"
    return f"cluster {ours.partition('+')[0]} was recovered as {ours} and as {theirs}: {remedy}"


def _differing_files(identity: Identity, handshake: Handshake) -> str:
    """Explain which setting made two initial members bootstrap different clusters.

    Returns "" if the other node is not an initial member in this node's configuration file.
    """
    id, here = handshake.server_id, identity.founders.get(handshake.server_id, "")
    if not here:
        return ""
    if handshake.address and handshake.address != here:
        return (
            f"{id} has peers = {handshake.address!r} in its own file and {here!r} in [[members]] "
            f"of {identity.server_id}'s; use the same address in all files and restart those nodes"
        )
    return (
        f"node.cluster or a line of [[members]] differs between the files of {id} and "
        f"{identity.server_id}; make them identical and restart those nodes"
    )


def rejection_reason(
    identity: Identity, handshake: Handshake, role: str, expected: str = ""
) -> str | None:
    """Return why this node must reject `handshake`, or None if it is acceptable.

    `role` is the role that this port serves. On the dialling side, `expected` is the id of the node
    that was dialled.
    """
    if handshake.version > PROTOCOL_VERSION:
        return (
            f"it speaks version {handshake.version} of the protocol, but this node supports only "
            f"up to {PROTOCOL_VERSION}: upgrade this node"
        )
    if handshake.role != role:
        return f"this address is for {role}s, not for {handshake.role}s"
    ours, theirs = identity.cluster_id, handshake.cluster_id
    if ours and theirs and ours != theirs:
        if ours.partition("+")[0] == theirs.partition("+")[0]:
            return _left_behind(ours, theirs)
        remedy = _differing_files(identity, handshake) or "check the addresses"
        return f"it belongs to cluster {theirs}, this node to {ours}: {remedy}"
    if handshake.target and handshake.target != identity.server_id:
        return (
            f"it wants to reach node {handshake.target}, but this is {identity.server_id}: check "
            "the addresses"
        )
    if expected and handshake.server_id != expected:
        return f"it is node {handshake.server_id}, not {expected}: check the addresses"
    if role == "peer" and not handshake.server_id:
        return "it sent no node id"
    if role == "peer" and handshake.server_id == identity.server_id:
        return f"it calls itself {handshake.server_id}, which is this node's own id"
    return None
