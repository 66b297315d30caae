"""The arguments of AMP commands that a node checks or decodes as parts of log entries.

They are apart from `raft.transport.arguments`, so that a client need not import the log's format.
"""

from __future__ import annotations

from raft import errors
from raft.core.configuration import Configuration
from raft.formats.records import (
    NONCE_BYTES,
    BadRecord,
    decode_configuration,
    decode_sessions,
    encode_configuration,
)
from raft.transport.arguments import BadValue


def unpack_sessions(packed: bytes) -> list[bytes]:
    """Decode a list of at most 1,000 session ids; raise `BadValue` if it is malformed."""
    try:
        return decode_sessions(packed)
    except BadRecord as error:
        raise BadValue(str(error)) from error


def checked_nonce(nonce: bytes) -> bytes:
    """Return the nonce of a new session; raise `BadCommand` if its size is wrong."""
    if len(nonce) != NONCE_BYTES:
        raise errors.BadCommand(
            f"nonce has {len(nonce)} bytes; it must be {NONCE_BYTES} random bytes"
        )
    return nonce


def pack_configuration(configuration: Configuration) -> bytes:
    """Return a configuration as `InstallSnapshot` carries it: the bytes of its log entry."""
    return encode_configuration(configuration)


def unpack_configuration(packed: bytes) -> Configuration:
    """Decode a configuration; raise `BadValue` if it is malformed."""
    try:
        return decode_configuration(packed)
    except BadRecord as error:
        raise BadValue(str(error)) from error
