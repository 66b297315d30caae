"""Receives a peer's Raft messages. Each node sends only on connections that it has dialled."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, field, frozen

from raft.core.messages import KeepAlive
from raft.runtime.clock import elapsed_seconds
from raft.transport import wire
from raft.transport.boxes import (
    BOX_BYTES,
    BOX_KEYS,
    HANDSHAKE_BOX_BYTES,
    HANDSHAKE_KEYS,
    Box,
    BoxParser,
)
from raft.transport.connection import BoxConnection, Counters
from raft.transport.handshake import (
    Handshake,
    Identity,
    encode_answer,
    read_handshake,
    rejection_reason,
)
from raft.transport.peer.fast_path import lone_message
from raft.transport.peer.interfaces import IHandshakePolicy, IPeerEvents
from raft.transport.peer.silence import ANSWERS
from raft.transport.rejections import (
    Rejection,
    RejectionKind,
    encode_refusal,
)
from raft.transport.tls.causes import PLAINTEXT
from raft.transport.tls.node_side import NodeTls

LARGEST_CHUNK_BYTES: Final = 1 << 20
"""The largest chunk of a snapshot: it must fit into one box."""


@define
class Assembly:
    """A buffer that reassembles the records of a large AppendEntries from its fragments."""

    term: int = 0
    sequence: int = 0
    _content: bytearray = field(factory=bytearray)
    """One buffer for all fragments, so that many tiny ones use no more memory than a large one."""

    @property
    def size_bytes(self) -> int:
        """The number of bytes that have arrived."""
        return len(self._content)

    def add(self, fragment: wire.Fragment, limit_bytes: int) -> None:
        """Append a fragment; raise `BadMessage` if it is out of order or exceeds the limit.

        A fragment at offset 0 begins a new message, and discards what was collected before.
        """
        if fragment.offset_bytes == 0:
            self.clear()
            self.term = fragment.term
            self.sequence = fragment.sequence
        elif (fragment.term, fragment.sequence) != (self.term, self.sequence) or (
            fragment.offset_bytes != self.size_bytes
        ):
            raise wire.BadMessage(
                f"a fragment arrived out of order: it starts at byte {fragment.offset_bytes} of "
                f"message {fragment.sequence} (term {fragment.term}), but {self.size_bytes} bytes "
                f"of message {self.sequence} (term {self.term}) were received so far"
            )
        if self.size_bytes + len(fragment.chunk) > limit_bytes:
            raise wire.BadMessage(f"the fragments of a message exceed {limit_bytes} bytes")
        self._content += fragment.chunk

    def take(self, box: Box) -> bytes:
        """Return the joined fragments of the message that `box` completes, and empty the buffer.

        Raises `BadMessage` if the fragments have another term or sequence number than `box`.
        """
        if (box.get(b"term"), box.get(b"sequence")) != (
            b"%d" % self.term,
            b"%d" % self.sequence,
        ):
            raise wire.BadMessage(
                "the fragments received before this message belong to another message"
            )
        before = bytes(self._content)
        self.clear()
        return before

    def clear(self) -> None:
        """Discard the fragments received so far."""
        self._content = bytearray()


@frozen
class IncomingHooks:
    """The callbacks and limits that the peer network gives to each incoming connection."""

    identity: Callable[[], Identity]
    handshake_received: Callable[[Incoming], object]
    handshakes: IHandshakePolicy
    events: IPeerEvents
    message_bytes: int
    clock: Callable[[], float] = elapsed_seconds


class Incoming(BoxConnection):
    """A connection that a peer dialled. It requires a handshake, and then receives messages.

    Attributes:
        speaker: the peer's id after the handshake, and empty before.
        handshake: the peer's handshake, once it has been accepted.
        has_answered: set when the peer answers a Raft request. The peer network resets it at each
            check for dead connections.
        keepalive_received: called with the peer's id at each of its keepalives.
    """

    def __init__(
        self, hooks: IncomingHooks, counters: Counters, tls: NodeTls | None = None
    ) -> None:
        """Wait for the peer's handshake."""
        super().__init__(BoxParser(HANDSHAKE_BOX_BYTES, HANDSHAKE_KEYS), counters)
        self.handshake: Handshake | None = None
        # `PeerNetwork` sets this, to redial a peer that is busy.
        self.keepalive_received: Callable[[str], object] = lambda _sender: None
        self.has_answered = False
        self._checked_position = self.parser.position
        self._hooks = hooks
        self._receive = hooks.events.receive
        self._receive_alone = hooks.events.receive_alone
        self._assembly = Assembly()
        self._node_tls = tls
        if tls is not None:
            self.expect_tls(tls.peer_session, tls.turns)

    def dataReceived(self, data: bytes) -> None:
        """Deliver a single steady-state message on the fast path; parse anything else normally."""
        is_plain = self.has_handshake and self.parser.is_between_boxes and not self._reads_much
        if is_plain and (parsed := lone_message(data)):
            message, records = parsed
            self.has_answered |= type(message) in ANSWERS
            self._receive_alone(self.speaker, message, records, None)
        else:
            super().dataReceived(data)

    def check_arriving(self) -> bool:
        """Return whether a message is incomplete, and bytes have arrived since the last call."""
        before = self._checked_position
        self._checked_position = self.parser.position
        return self.parser.unfinished and self._checked_position != before

    def box_arriving(self) -> None:
        """Count a part of a leader's message as contact, since its heartbeats wait behind it.

        The node answers that as it does a heartbeat, so the leader sees the progress too.
        """
        is_due = self._report_pace.is_due(self.parser.finished, self._hooks.clock())
        if is_due and (term := wire.leader_term(self.parser.beginning)) is not None:
            self._hooks.events.fragment_received(self.speaker, term)

    def box_received(self, box: Box) -> None:
        """Handle the handshake, or pass a later box to `IPeerEvents` with the sender's id.

        Fragments are collected until their message is complete, and each is reported as contact
        with the sender. A box that asks for a response raises `BadMessage`.
        """
        if not self.has_handshake:
            self._handle_handshake(box)
            return
        if b"_ask" in box:
            raise wire.BadMessage(
                "received a request, but the peer port accepts only one-way messages"
            )
        command = box.get(b"_command")
        if command == b"AppendFragment" and b"keepalive" not in box:
            fragment = wire.decode_fragment(box)
            self._assembly.add(fragment, self._hooks.message_bytes)
            self._hooks.events.fragment_received(self.speaker, fragment.term)
            return
        if command == b"Report":
            self._hooks.events.report_received(self.speaker, box.get(b"report", b""))
            return
        if command == b"StateDigest":
            self._hooks.events.digest_received(self.speaker, wire.decode_digest(box))
            return
        before = self._assembly.take(box) if b"fragment_bytes" in box else b""
        message, records, chunk = wire.decode(box, before)
        self.has_answered |= type(message) in ANSWERS
        if type(message) is KeepAlive:
            self.keepalive_received(self.speaker)
        self._receive(self.speaker, message, records, chunk)

    def _handle_handshake(self, box: Box) -> None:
        ask = box.get(b"_ask", b"")
        if box.get(b"_command") != b"Hello" or not ask:
            raise wire.BadMessage("the first message was not a handshake")
        handshake = read_handshake(box)
        # Authenticate first, because the hooks act on a handshake even when they reject it.
        if (unproven := self._authentication_failure(handshake)) is not None:
            self._refuse(ask, handshake, Rejection(RejectionKind.TLS, unproven), False)
            return
        mismatch = rejection_reason(self._hooks.identity(), handshake, "peer")
        if mismatch is not None:
            self._hooks.events.foreign_node_refused(handshake)
        reason = mismatch or self._hooks.handshakes.rejection(handshake)
        if reason is not None:
            # Report a stale directory even if the cluster ids differ, which may only be due to an
            # edit of the peer's configuration file.
            self._refuse(ask, handshake, reason, self._hooks.handshakes.is_outlived(handshake))
            return
        self.has_handshake = True
        self.speaker = handshake.server_id
        self.handshake = handshake
        self.parser.limit_bytes = BOX_BYTES
        self.parser.limit_keys = BOX_KEYS
        excluded_index = self._hooks.handshakes.excluded_index(handshake)
        self.post(encode_answer(self._hooks.identity(), ask, excluded_index))
        self.flush()
        self._hooks.handshake_received(self)

    def _authentication_failure(self, handshake: Handshake) -> str | None:
        """Return why the peer's claimed id is not authenticated, or None [SECURITY 5]."""
        node_tls = self._node_tls
        if node_tls is None:
            return None
        if self.tls is not None:
            return node_tls.peer_rejection_reason(self.tls.certificate, handshake.server_id)
        return PLAINTEXT if self.is_plaintext and not node_tls.allow_plaintext else None

    def _refuse(
        self, ask: bytes, handshake: Handshake, reason: Rejection, is_outlived: bool
    ) -> None:
        self.counters.refused += 1
        self.post(encode_refusal(reason, ask, is_outlived))
        self.counters.log.warn(
            "Refused {peer}, which calls itself {server}: {reason}",
            peer=self.peer_text(),
            server=handshake.server_id,
            reason=reason.text,
        )
        self.finish(f"refused: {reason}")
