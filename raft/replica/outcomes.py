"""The outcome of a command, encoded: the machine's results, and the meaning of its exceptions.

The meaning of a machine's exception is decided here and nowhere else:

- `CommandError` is a result like any other;
- MemoryError, RecursionError, OSError and everything that is no `Exception` are troubles of this
  one machine: this node stops with `StateMachineFailed`, the others go on;
- anything else is the same on every server, hence a result: `CommandFailed` with the
  class name. A machine with `stop_on_error = True` stops the node instead, and so every node.

A result that cannot be encoded, whatever its own code raises, is `ResultDropped`: the command was
applied.
"""

from __future__ import annotations

import traceback
from collections.abc import Callable
from math import isnan
from typing import Final, cast

from twisted.logger import Logger

from raft.canonical import NAN
from raft.codec import DECODE_ERRORS, RESULT_DEPTH_LIMIT, Codec, nests_deeper
from raft.errors import (
    BadCommand,
    CommandError,
    CommandFailed,
    NodeFailed,
    RaftError,
    ResultDropped,
    StateMachineFailed,
)
from raft.interfaces import Value
from raft.replica.digest import SHORT_BYTES, Digest
from raft.replica.error_facts import HOST_ERRORS, class_name
from raft.replica.error_facts import encoded_error as encoded_error

Result = tuple[str, bytes]
"""An outcome, encoded: ("", the result) or (an error's code, its facts as a dict)."""

NOTHING: Final[Result] = ("", b"\xc0")
"""The result None."""

LOCAL_ERRORS: Final = (MemoryError, RecursionError, OSError)
"""Exceptions that tell of trouble with this computer, not with the command."""

_LOGGED_LIMIT = 256
_AS_A_RESULT: Final = " as a result"
_UNFIT_DIGEST: Final = CommandFailed.code.encode()
"""What the digest has for a result that cannot be encoded, as on the nodes of every release."""

_log = Logger()


class Outcomes:
    """Encodes outcomes, and tells the digest of them.

    Attributes:
        digest: of what the servers of a cluster must share.
        errors: the number of commands that ended with an error.
    """

    __slots__ = ("_codec", "_logged", "_stop_on_error", "digest", "errors")

    def __init__(self, codec: Codec, stop_on_error: bool) -> None:
        self._codec = codec
        self._stop_on_error = stop_on_error
        self._logged: set[str] = set()
        self.digest = Digest()
        self.errors = 0

    def encoded(self, result: Value) -> Result:
        """Return the outcome of a command with this `result`."""
        try:
            content = self._codec.encode_result(result)
        except BaseException as error:
            _stop_for_host_error(error)
            return self._unencodable(result, class_name(error))
        if nests_deeper(content, RESULT_DEPTH_LIMIT):
            return self._unencodable(result, "too deeply nested")
        return "", content

    def _unencodable(self, result: object, cause: str) -> Result:
        name = class_name(result)
        self._log_once(name)(
            "The machine returned a value of type {type} that cannot be encoded ({cause}); "
            "return plain values, or give the codec an encode_hook",
            type=name,
            cause=cause,
        )
        return unencodable(result)

    def answered(self, result: Value, index: int, is_wanted: bool = True) -> Result:
        """Tell the digest that entry `index` had `result`; return the outcome if it `is_wanted`."""
        if type(result) is float:
            self.digest.told += (index, NAN if isnan(result) else result)
            return self.encoded(result) if is_wanted else NOTHING
        if (type(result) is str or type(result) is bytes) and len(result) <= SHORT_BYTES:
            # Such a value cannot change after this.
            self.digest.told += (index, result)
            return self.encoded(result) if is_wanted else NOTHING
        try:
            content = self._codec.encode_canonical(result)
        except BaseException as error:
            _stop_for_host_error(error)
            content = b""
        if not content or nests_deeper(content, RESULT_DEPTH_LIMIT):
            code, content = outcome = self.encoded(result)
            self.digest.answered(index, _UNFIT_DIGEST if code else content)
            return outcome
        self.digest.answered(index, content)
        return self.encoded(result) if is_wanted else NOTHING

    def refused(self, error: RaftError, index: int) -> Result:
        """Return the outcome of entry `index`, which is `error`; count it, and tell the digest."""
        self.errors += 1
        self.digest.refused(index, error)
        return encoded_error(error)

    def failed(self, error: BaseException, index: int, payload: bytes) -> Result:
        """Return the outcome of a command at which the machine raised `error`.

        Raises:
            NodeFailed: the exception says that this node must stop.
        """
        # `isinstance` would ask the application's object for its `__class__`.
        kind = type(error)
        if issubclass(kind, CommandError):
            try:
                return self.refused(cast("CommandError", error), index)
            except HOST_ERRORS as problem:
                _stop_for_host_error(problem)
        if issubclass(kind, StateMachineFailed):
            reason = ": ".join(map(str, error.args)) or where(error)
            raise StateMachineFailed(f"at entry {index}, {reason}; {skip_remedy(index)}") from error
        if issubclass(kind, NodeFailed):
            raise error
        if issubclass(kind, DECODE_ERRORS) and self._is_unreadable(payload):
            return self.refused(BadCommand("the command in the log cannot be decoded"), index)
        if self._stop_on_error or issubclass(kind, LOCAL_ERRORS) or not issubclass(kind, Exception):
            _log.error(
                "The machine failed at entry {index}, this node stops: {exception} at {where}",
                index=index,
                exception=type(error).__name__,
                where=where(error),
            )
            raise StateMachineFailed(
                f"{type(error).__name__} at entry {index}, a command of {len(payload)} bytes,"
                f" {where(error)}; {self._remedy(error, index)}"
            ) from error
        self.log_unforeseen(error, index)
        return self.refused(CommandFailed(class_name(error)), index)

    def _remedy(self, error: BaseException, index: int) -> str:
        every = skip_remedy(index)
        if issubclass(type(error), MemoryError):
            return f"the process is out of memory: give it more and start it again; {every}"
        if isinstance(error, LOCAL_ERRORS) or not isinstance(error, Exception):
            return f"see to this computer and start the server again; {every}"
        return f"the machine says stop_on_error; {every}"

    def _is_unreadable(self, payload: bytes) -> bool:
        # The hot path has one try for decoding and applying; this tells the two apart.
        try:
            self._codec.decode_long(payload)
        except DECODE_ERRORS:
            return True
        return False

    def log_unforeseen(self, error: BaseException, index: int) -> None:
        """Log the place of an exception that is neither a `CommandError` nor local trouble.

        Neither the exception's text nor the command: both may hold secrets. Each place is logged
        once; a broken command may come a million times.
        """
        place = where(error)
        self._log_once(place)(
            "The machine raised {exception} at entry {index}, in {where}; the command failed",
            exception=class_name(error),
            index=index,
            where=place,
        )

    def _log_once(self, subject: str) -> Callable[..., None]:
        """Return how to log `subject`: as a warning the first time, and then for debugging."""
        level = _log.debug if subject in self._logged else _log.warn
        if len(self._logged) < _LOGGED_LIMIT:
            self._logged.add(subject)
        return level


def skip_remedy(index: int) -> str:
    """Return what helps if no node gets past entry `index`."""
    return f"if every server stops at it: run a release that can apply it, or raft skip {index}"


def unencodable(result: object) -> Result:
    """Return the outcome of a command that was applied, and whose result cannot be encoded.

    The facts are those of `CommandFailed`, which earlier releases answer: their size counts towards
    a session's limit, and so must be the same on every server.
    """
    _, facts = encoded_error(CommandFailed(class_name(result) + _AS_A_RESULT))
    return ResultDropped.code, facts


def is_refusal(outcome: Result) -> bool:
    """Tell whether `outcome` promises that the command has changed nothing."""
    return outcome[0] not in ("", ResultDropped.code)


def repeated(kept: Result) -> Result:
    """Return a session's kept outcome for a retry; an earlier release may have stored it."""
    code, facts = kept
    if code == CommandFailed.code and facts.endswith(_AS_A_RESULT.encode()):
        return ResultDropped.code, facts
    return kept


def _stop_for_host_error(error: BaseException) -> None:
    """Stop this node if `error` is its host's: the other servers have another outcome."""
    if issubclass(type(error), HOST_ERRORS):
        raise StateMachineFailed(
            f"{class_name(error)} while an outcome was encoded; see to this host and start the "
            "node again"
        ) from error


def where(error: BaseException) -> str:
    """Return file and line of the machine's own frame that raised, without any text."""
    frames = traceback.extract_tb(vars(BaseException)["__traceback__"].__get__(error))
    return f"{frames[-1].filename}:{frames[-1].lineno}" if frames else "?"
