"""Code, facts and digest text of an error, read so that an application's subclass cannot fail.

A subclass of `CommandError` may skip its constructor, replace any attribute, or raise from a
property. Whatever can be read is used as it is, because the digest text and the size of the facts
are replicated state. What cannot be read is replaced in the same way on every server.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final, TypeVar

import msgspec

from raft.errors import CommandError, CommandFailed, RaftError, Refused, SessionExpired, from_wire

HOST_ERRORS: Final = (MemoryError, KeyboardInterrupt)
"""Exceptions that can arise in any code on one host alone, and so say nothing about that code."""

_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]+>")
"""The part of a default `repr` that differs between servers."""

_encode: Final = msgspec.msgpack.Encoder().encode

Read = TypeVar("Read")


def class_name(instance: object) -> str:
    """Return the name of the class of `instance`, without running code of its metaclass."""
    return str.__str__(vars(type)["__name__"].__get__(type(instance)))


def encoded_error(error: RaftError) -> tuple[str, bytes]:
    """Return the outcome of a command or query that ended with `error`: its code and facts."""
    if not issubclass(type(error), CommandError):
        return error.code, _declared_facts(error)
    facts = _read(lambda: _declared_facts(error)) or _readable_facts(error)
    if type(error) is CommandError and "code" not in vars(error):
        return CommandError.code, facts
    return _read(lambda: _refusal_code(error, facts)) or CommandError.code, facts


def digest_text(error: RaftError) -> bytes:
    """Return what stands for `error` in the digest: its code, and the machine's reason."""
    text = _read(lambda: _declared_text(error))
    return f"{CommandError.code}:{_reason(error)}".encode() if text is None else text


def _read(read: Callable[[], Read]) -> Read | None:
    """Return what `read` returns, or None if the application's code raises."""
    try:
        return read()
    except HOST_ERRORS:
        raise
    except BaseException:
        return None


def _declared_facts(error: RaftError) -> bytes:
    return _encode(
        {
            name: fact if fact is None or isinstance(fact, (bool, int)) else str(fact)
            for name, fact in error.to_wire().items()
        }
    )


def _declared_text(error: RaftError) -> bytes:
    text = error.code
    if isinstance(error, CommandError):
        reason: object = error.reason
        text += f":{reason}" if isinstance(reason, str) else _ADDRESS.sub(">", f":{reason}")
    elif isinstance(error, CommandFailed):
        text += f":{error.exception}"
    return str.encode(text, errors="backslashreplace")


def _refusal_code(error: RaftError, facts: bytes) -> str | None:
    """Return the error's own code if a client takes it for a final refusal.

    With any other code the client would report a success, or send the command again.
    """
    received = from_wire(error.code, msgspec.msgpack.decode(facts))
    is_final = isinstance(received, Refused) and not isinstance(received, SessionExpired)
    return received.code if is_final else None


def _readable_facts(error: Any) -> bytes:
    detail = _text(lambda: error.detail)
    if detail is None:
        # An attrs class or a dataclass has its fields in the place of a detail.
        detail = _text(lambda: ": ".join(map(str, error.args or vars(error).values())))
    return _encode({"reason": _reason(error), "detail": detail or ""})


def _reason(error: Any) -> str:
    return _text(lambda: error.reason) or class_name(error)


def _text(read: Callable[[], object]) -> str | None:
    """Return the value of `read` as valid Unicode, or None if it cannot be had."""
    content = _read(lambda: str.encode(str(read()), errors="backslashreplace"))
    return None if content is None else _ADDRESS.sub(">", content.decode())
