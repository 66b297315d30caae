"""The header of a snapshot that was taken after a failed migration stays readable."""

from raft.replica.snapshot_format import Header, unwrap

STORED = bytes.fromhex(
    "52414654534e415001008200000087ab7265636f7264735f63726307ac6f7574636f6d65735f637263"
    "00a473656564c40473656564a7646967657374738102920809a873656374696f6e7390af6d69677261"
    "74696f6e5f6572726f72d924746865206d6967726174696f6e206d6f7665282920726169736564204b"
    "65794572726f72ab756e636f6e6669726d656491067374617465"
)


def test_a_header_with_the_error_of_a_migration_is_read():
    content = unwrap(iter([STORED]))
    assert content.header == Header(7, 0, b"seed", {2: (8, 9)}, [])
    assert b"".join(content.rest()) == b"state"
