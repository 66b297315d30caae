"""Large values on their way: few copies, few reads, and within the bounds of every receiver."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet import tcp
from twisted.internet.testing import StringTransport

from raft.core.messages import AppendEntries, Entries
from raft.transport import wire
from raft.transport.arguments import NUMBER_END
from raft.transport.boxes import CHUNK_BYTES, Box, BoxParser, close_box, cut_box, encode_box, gather
from raft.transport.connection import FULL_BYTES, READ_BYTES, BoxConnection, Counters
from raft.transport.peer.outgoing import WHOLE_BYTES


@pytest.mark.parametrize("size", [CHUNK_BYTES + 1, 1 << 20])
def test_a_large_value_is_written_from_where_it_stands(size: int) -> None:
    value = bytes(range(256)) * (size // 256 + 1)
    chunks = cut_box(b"", b"value", value)
    viewed = [each for each in chunks if isinstance(each, memoryview)]
    assert sum(map(len, viewed)) == len(value)
    assert all(each.obj is value for each in viewed)
    assert b"".join(chunks) == close_box(b"", b"value", memoryview(value))


def test_records_that_travel_whole_fit_into_one_box_of_any_message() -> None:
    most = NUMBER_END - 1
    message = AppendEntries(most, most - 1, most, Entries(most), most, most)
    records = bytes(WHOLE_BYTES)
    boxes: list[Box] = []
    BoxParser().feed(wire.encode_append(message, records), boxes.append)
    assert gather(boxes[0], b"records") == records


class Taking(BoxConnection):
    """Keeps the boxes that arrive."""

    def __init__(self) -> None:
        super().__init__(BoxParser(), Counters())
        self.boxes: list[Box] = []

    def box_received(self, box: Box) -> None:
        self.boxes.append(box)


class Socket(tcp.Connection):
    """What a connection is read from, without a socket."""

    def __init__(self) -> None:
        """It is connected to nothing."""


def test_more_is_read_at_a_time_while_reads_come_back_full() -> None:
    connection, transport = Taking(), Socket()
    connection.transport = transport
    octets = close_box(b"", b"value", bytes(900_000)) + encode_box([(b"small", b"one")])
    sizes = []
    while octets:
        sizes.append(transport.bufferSize)
        data, octets = octets[: sizes[-1]], octets[sizes[-1] :]
        connection.dataReceived(data)
    assert sizes == [FULL_BYTES, *[READ_BYTES] * (len(sizes) - 1)]
    assert len(sizes) == 5
    connection.dataReceived(encode_box([(b"small", b"another")]))
    assert transport.bufferSize == FULL_BYTES
    assert [sorted(box)[-1] for box in connection.boxes] == [b"value.9", b"small", b"small"]


def test_other_transports_are_left_to_themselves() -> None:
    connection, transport = Taking(), StringTransport()
    connection.transport = transport
    before: dict[str, Any] = dict(vars(transport))
    connection.dataReceived(close_box(b"", b"value", bytes(2 * FULL_BYTES)))
    assert vars(transport) == before
    assert len(connection.boxes) == 1
