"""One connection to one node: a question, then its answer."""

from __future__ import annotations

import json
import select
import socket
import time
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from raft.codec import UNREADABLE
from raft.errors import OutcomeUnknown, RaftError, Refused, Timeout, from_wire
from raft.transport.boxes import PIECE_BYTES, BadBox, Box, BoxParser, encode_box, gather, spread

ANSWER_BYTES: Final = 64 << 20
READ_BYTES: Final = 1 << 18

Arguments = Mapping[str, bytes | str | int | None]
"""The arguments of a question in `raft.transport.commands`; None leaves one out."""


class Channel:
    """Asks the node at `address`. It closes itself when a question gets no answer.

    Attributes:
        command_bytes: the largest command that the node takes.
        serves: whether the node has named a leader on this connection.
    """

    def __init__(self, address: str, connected: socket.socket) -> None:
        """Take over the socket."""
        self.address = address
        self.command_bytes = 0
        self.serves = self.leads = False
        self.server_id = ""
        self._socket = connected
        self._parser = BoxParser(ANSWER_BYTES, 64 + ANSWER_BYTES // PIECE_BYTES)
        self._count = 0

    @property
    def usable(self) -> bool:
        """Whether it is open. Between questions a node sends nothing but its hang-up."""
        if self._socket.fileno() < 0:
            return False
        watch = select.poll()
        watch.register(self._socket, select.POLLIN)
        return not watch.poll(0)

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()

    def ask(self, name: str, arguments: Arguments, seconds: float, patience: float = 0.0) -> Box:
        """Return the answer to a question.

        After `patience` seconds of silence, if that is not 0, the node gets a small question too.
        A node that answers neither within the same time again hangs.

        Raises:
            OutcomeUnknown: the connection broke, or the node hangs.
            Timeout: there was no answer within `seconds`.
            RaftError: the node's answer.
        """
        deadline = time.monotonic() + seconds
        try:
            self._socket.settimeout(seconds)
            box = self._answer(self._send(name, arguments), deadline, patience or seconds)
        except BaseException as error:
            self.close()
            if isinstance(error, TimeoutError):
                raise Timeout(True, f"{self.address} did not answer in time") from None
            if isinstance(error, OSError | BadBox):
                raise OutcomeUnknown(f"the connection was lost: {error}") from error
            raise
        if b"_error" in box:
            raise _error(box)
        return box

    def _send(self, name: str, arguments: Arguments) -> bytes:
        self._count += 1
        tag = b"%x" % self._count
        pairs = [(b"_ask", tag), (b"_command", name.encode())]
        for key, value in arguments.items():
            if value is not None:
                given = value if isinstance(value, bytes) else str(value).encode()
                pairs += spread(key.encode(), given)
        self._socket.sendall(encode_box(pairs))
        return tag

    def _answer(self, tag: bytes, deadline: float, patience: float) -> Box:
        is_probed = False
        while (left := deadline - time.monotonic()) > 0:
            self._socket.settimeout(min(left, patience))
            try:
                octets = self._socket.recv(READ_BYTES)
            except TimeoutError:
                if is_probed or left <= patience:
                    raise
                self._send("Leader", {})
                is_probed = True
                continue
            if not octets:
                raise ConnectionError("the node hung up")
            is_probed = False
            boxes: list[Box] = []
            self._parser.feed(octets, boxes.append)
            for box in boxes:
                if tag in (box.get(b"_answer"), box.get(b"_error")):
                    return box
        raise TimeoutError


def unpacked(box: Box, key: bytes, kind: Any) -> Any:
    """Return the MessagePack under `key`; raise `OutcomeUnknown` if it is not of that type."""
    try:
        return msgspec.msgpack.decode(gather(box, key), type=kind)
    except (KeyError, *UNREADABLE) as error:
        raise OutcomeUnknown(f"the answer makes no sense: {error}") from error


def number(box: Box, key: bytes) -> int:
    """Return the whole number under `key`, or 0 if there is none."""
    found = box.get(key, b"0")
    if not found.isdigit() or len(found) > 19:
        raise OutcomeUnknown(f"the answer makes no sense: {found[:40]!r} is no whole number")
    return int(found)


def text(box: Box, key: bytes) -> str:
    """Return the text under `key`, or an empty one."""
    return box.get(key, b"").decode("utf-8", "replace")


def error_of(code: str, facts: object) -> RaftError:
    """Return the error that a node has sent."""
    return from_wire(code, facts if isinstance(facts, dict) else {"message": str(facts)})


def _error(box: Box) -> RaftError:
    code, description = text(box, b"_error_code"), text(box, b"_error_description")
    if code == "UNHANDLED":
        return Refused("the node does not know this question: it may be of an older version")
    try:
        return error_of(code, json.loads(description))
    except (ValueError, RecursionError):
        return error_of(code, description)
