"""The application's codec on the client's side: commands go out, typed results come back."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from raft.codec import ANY_SIZE, PLAIN, Codec
from raft.errors import ResultDropped
from raft.interfaces import Indexed

T = TypeVar("T")


class ClientCodec:
    """Encodes requests, and gives plain results the codec's result type.

    Attributes:
        encode: returns the bytes of a command or query.
        is_typed: whether results need `read` or `written`.
    """

    def __init__(self, codec: Codec) -> None:
        # Without a codec of its own a client sets no limit: each node tells its own.
        self.encode = (ANY_SIZE if codec is PLAIN else codec).encode
        self.is_typed = codec.has_result_type
        self._decode = codec.decode_result

    def read(self, result: T) -> T:
        """Return a plain or `Indexed` result with its type; raise `BadCommand` if it has none."""
        if not self.is_typed:
            return result
        typed: Any
        if isinstance(result, Indexed):
            typed = Indexed(self.read(result.value), result.index, result.age_seconds)
        else:
            typed = self._decode(PLAIN.encode_result(result))
        return cast("T", typed)

    def written(self, result: T) -> T:
        """Do as `read` does. The command was applied, so a failure is `ResultDropped`."""
        try:
            return self.read(result)
        except Exception as error:
            # The application's result type or decode hook may raise anything.
            raise ResultDropped(*error.args) from error
