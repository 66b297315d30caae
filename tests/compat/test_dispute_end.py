"""The last entry of a restore keeps its bytes, and has one more item if it ends a dispute."""

from raft.formats.records import Kind, Record, decode, encode
from raft.replica.restoration import End, encode_step, ends_restore, resolves_divergence

ITEMS = b"\x01\xc4\x10" + b"i" * 16 + b"\x07\xc4\x20" + b"d" * 32 + b"\xc4\x04meta"


def record(payload) -> Record:
    (found,) = decode(encode(9, 1, 0, Kind.RESTORE, payload))
    return found


def test_an_ordinary_end():
    assert encode_step(End(b"i" * 16, 7, b"d" * 32, b"meta")) == b"\x95" + ITEMS
    assert ends_restore(record(b"\x95" + ITEMS))
    assert not resolves_divergence(record(b"\x95" + ITEMS))


def test_the_end_of_a_dispute():
    assert encode_step(End(b"i" * 16, 7, b"d" * 32, b"meta", True)) == b"\x96" + ITEMS + b"\xc3"
    assert resolves_divergence(record(b"\x96" + ITEMS + b"\xc3"))
