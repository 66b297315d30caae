"""The client side of the application's codec, which encodes commands and decodes typed results."""

from __future__ import annotations

from typing import Any, TypeVar, cast

from raft.call_values import Indexed
from raft.codec import ANY_SIZE, PLAIN, Codec
from raft.errors import ResultDropped
from raft.runtime.arguments import refuse_plain

T = TypeVar("T")


class ClientCodec:
    """Encodes requests, and converts plain results to the codec's result type.

    Attributes:
        encode: returns the bytes of a command or query.
        is_typed: whether results must be converted with `read` or `written`.
    """

    def __init__(self, codec: Codec) -> None:
        refuse_plain("codec", codec, "a raft.codec.Codec")
        # Without a custom codec, the client leaves the size limit to the nodes.
        self.encode = (ANY_SIZE if codec is PLAIN else codec).encode
        self.is_typed = codec.has_result_type
        self._decode = codec.decode_result

    def read(self, result: T) -> T:
        """Convert a plain or `Indexed` result; raise `BadCommand` if it does not fit the type."""
        if not self.is_typed:
            return result
        typed: Any
        if isinstance(result, Indexed):
            typed = Indexed(self.read(result.value), result.index, result.age_seconds)
        else:
            typed = self._decode(PLAIN.encode_result(result))
        return cast("T", typed)

    def written(self, result: T) -> T:
        """Convert a write's result to the codec's result type.

        A failure raises `ResultDropped`, because the command has been applied.
        """
        try:
            return self.read(result)
        except Exception as error:
            # The application's result type or decode hook may raise anything.
            raise ResultDropped(*error.args) from error
