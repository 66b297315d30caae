"""Lets the test clusters warn of values that reach a state machine as another type."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from raft.codec import ANY_SIZE, ENCODE_ERRORS, PLAIN, Codec, codec_of
from raft.interfaces import IStateMachine
from raft.internal_interfaces import IClassMachine
from raft.replica.machine import is_built_in
from raft.runtime.class_warnings import warn_once

_ATOMS: Final = frozenset({type(None), bool, int, float, str, bytes})


def warn_of_conversions(machine: object, codec: Codec, value: object) -> None:
    """Warn once for each type in `value` that arrives as something unequal.

    A tuple arrives as a list, which every `match` and loop accepts, so it gives no warning.
    """
    if not _gets_plain_values(machine, codec):
        return
    for each in _other_values(value, codec.depth_limit):
        try:
            arrived = PLAIN.decode_trusted(PLAIN.encode_result(each))
        except ENCODE_ERRORS:
            # The application's own hook converts it.
            continue
        # A record arrives as a dict, which its own `__eq__` may not expect.
        if type(arrived) is dict or arrived != each:
            name = type(each).__name__
            text = (
                f"the {name} in a command or query reaches the state machine as the "
                f"{type(arrived).__name__} {arrived!r:.80}. Send that plain value, or give the "
                "class a `codec` with your types"
            )
            warn_once(machine, f"conversion of {name}", text)


def warning_codec(machine: object, codec: Codec, is_client: bool = False) -> Codec:
    """Return a codec like `codec`, which also warns of conversions where there can be any."""
    # The class may have a codec of its own, of which a client was not told.
    if type(codec) is not Codec or not _gets_plain_values(machine, codec_of(machine, codec)):
        return codec
    # A client with the default codec leaves the size limit to the nodes.
    return _WarningCodec(machine, ANY_SIZE if is_client and codec is PLAIN else codec)


class _WarningCodec(Codec):
    __slots__ = ("_machine", "_original")

    def __init__(self, machine: object, original: Codec) -> None:
        self._machine, self._original = machine, original
        for name in Codec.__slots__:
            setattr(self, name, getattr(original, name))

    def encode(self, value: object) -> bytes:
        payload = self._original.encode(value)
        warn_of_conversions(self._machine, self._original, value)
        return payload


def _gets_plain_values(machine: object, codec: Codec) -> bool:
    is_other = IClassMachine.providedBy(machine) or is_built_in(type(machine))
    return codec._command_type is None and IStateMachine.providedBy(machine) and not is_other


def _other_values(value: Any, depth: int) -> Iterator[object]:
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, list | tuple):
        # Anything deeper is refused, and may contain itself.
        for each in value if depth else ():
            yield from _other_values(each, depth - 1)
    elif type(value) not in _ATOMS:
        yield value
