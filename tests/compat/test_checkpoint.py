"""A checkpoint of format 1 stays readable; an unreadable one would be ignored without notice."""

from raft.storage.directory.saved_digest import decode_saved_digest

STORED = bytes.fromhex(
    "52414654434b50310700000000000000080000000000000009000000000000000a00000000000000"
    "78787878787878780c000000000000007878787878787878c20651e5"
)


def test_a_checkpoint_of_format_1_is_read():
    assert decode_saved_digest(STORED, "0123456789abcdef") == (
        7,
        8,
        9,
        10,
        b"xxxxxxxx",
        12,
        b"xxxxxxxx",
    )
    assert decode_saved_digest(STORED, "another directory") is None
