"""Refuses, for a while, the calls that keep blocking or crashing a node.

This module enforces these rules:

A15  A call that has twice failed to return on a node is paused there. After three differing calls
    of a method in close succession, so are all that have the argument values common to those. A
    caller that waits twice as long as they have run is not refused. An orderly stop or changed
    code ends all pauses.
"""

from __future__ import annotations

import inspect
import math
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final
from zlib import crc32

import msgspec
from twisted.logger import Logger

from raft.errors import CommandError
from raft.isolation.calls import TOO_LONG, Call
from raft.isolation.crashes import CrashFiles, frames_in

_log = Logger()

PAUSE_SECONDS: Final = (60.0, 180.0, 600.0)
"""The first, the second and each later pause of the same calls."""
REMEMBERED_SECONDS: Final = 600.0
SUCCESSION_SECONDS: Final = 60.0
"""Failures of differing calls count together if the method was served for less between them."""
DIFFERING_CALLS: Final = 3
MOST_FAILURES: Final = 32
MOST_FIELDS: Final = 32
_ALL_ARGUMENTS: Final = ""

Arguments = dict[str, int]
"""A checksum of all arguments, of each, and of each field in them. It is empty if it is unknown."""


class Failure(msgspec.Struct, eq=False):
    """The calls of a method with certain arguments, of which some have not returned.

    Attributes:
        seconds: how long the last one has run; infinite for a crash.
        until: when that was, or else the end of their pause.
        pause_count: how often they were paused.
    """

    arguments: Arguments
    seconds: float
    until: float
    pause_count: int = 0

    @property
    def calls(self) -> str:
        """A description of them."""
        if _ALL_ARGUMENTS in self.arguments:
            return "calls with the same arguments"
        names = ", ".join(sorted({each.partition(".")[0] for each in self.arguments}))
        return f"calls with the same values in {names}" if names else "all calls"


class PausedCalls(msgspec.Struct, frozen=True):
    """A pause, as the status shows it."""

    method: str = ""
    calls: str = ""
    seconds: int = 0


class _Saved(msgspec.Struct):
    release: int
    failures: dict[str, list[Failure]]
    running: tuple[str, Arguments] | None


class Pauses:
    """The failures of one node's calls. Without `files`, it is turned off.

    Attributes:
        failures: those of each method, the latest last. Only these methods need a `guard`.
    """

    def __init__(
        self, files: CrashFiles | None = None, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.failures: dict[str, list[Failure]] = {}
        self._files = files
        self._clock = clock
        self._methods: dict[tuple[str, str], str] = {}
        self._release = 0
        self._has_crashed = False

    def learn_methods(self, functions: Mapping[str, Any]) -> None:
        """Take the function of each command and query."""
        paths = set()
        for name, each in functions.items():
            if code := getattr(inspect.unwrap(each), "__code__", None):
                paths.add(path := Path(code.co_filename))
                self._methods[path.name, code.co_name] = name
        for path in sorted(paths):
            with suppress(OSError):
                self._release = crc32(path.read_bytes(), self._release)

    def start(self) -> None:
        """Count the call in which the last process has ended, if any."""
        if self._files is None:
            return
        stack, content = self._files.open()
        saved = _Saved(self._release, {}, None)
        with suppress(msgspec.DecodeError):
            saved = msgspec.msgpack.decode(content, type=_Saved)
        named = (self._methods[each] for each in frames_in(stack) if each in self._methods)
        name, arguments = saved.running or (next(named, ""), {})
        if name or stack:
            text = "The last process of this node ended {where}\n{stack}"
            _log.error(text, where=f"during {name}()" if name else "in a crash", stack=stack)
        if saved.release == self._release:
            self.failures = saved.failures
            self._has_crashed = bool(name or saved.failures)
            if name:
                self._count(name, arguments, math.inf)
            self._save()

    def stop(self) -> None:
        """Forget all failures."""
        self.failures = {}
        self._has_crashed = False
        if self._files is not None:
            self._files.close()

    def exiting(self, name: str) -> None:
        """Note that the process ends because of a call. Any thread may call this."""
        if not (self._has_crashed and name in self.failures):
            self._has_crashed = True
            self._save((name, {}))

    def check(self, call: Call, given: object) -> None:
        """Raise `CommandError` if a call is paused [RULES A15]."""
        now = self._clock()
        for each in self._remembered(call.name):
            is_paused = now < each.until and each.arguments.items() <= _checksums(given).items()
            if is_paused and call.deadline - now < 2 * each.seconds:
                raise CommandError(TOO_LONG, f"{self._text(call.name, each)}; it has not run")

    @contextmanager
    def guard(self, call: Call, given: object) -> Iterator[None]:
        """Check a call, record that it runs, and forget its failures if it returns."""
        self.check(call, given)
        arguments = _checksums(given)
        self._save((call.name, arguments))
        try:
            yield
        finally:
            if not call.line and (failures := self.failures.get(call.name)):
                failures[:] = [each for each in failures if each.arguments != arguments]
            self._save()

    def interrupted(self, call: Call, given: object) -> None:
        """Count a call that was interrupted after it had blocked the reactor."""
        if self._files is not None and call.seconds:
            self._count(call.name, _checksums(given), call.seconds)
            self._save()

    def current(self) -> list[PausedCalls]:
        """Describe the pauses that are in force."""
        now = self._clock()
        return [
            PausedCalls(name, each.calls, math.ceil(each.until - now))
            for name in list(self.failures)
            for each in self._remembered(name)
            if now < each.until
        ]

    def _remembered(self, name: str) -> list[Failure]:
        now = self._clock()
        # The clock begins again when the host restarts.
        found = [
            each
            for each in self.failures.pop(name, [])[-MOST_FAILURES:]
            if -REMEMBERED_SECONDS < each.until - now <= each.pause_count * PAUSE_SECONDS[-1]
        ]
        if found:
            self.failures[name] = found
        return found

    def _count(self, name: str, arguments: Arguments, seconds: float) -> None:
        """Add a failure, and pause as few calls as explains it and the earlier ones [RULES A15]."""
        failure = Failure(arguments, seconds, self._clock())
        earlier = self._remembered(name)
        same = [each for each in earlier if each.arguments == arguments]
        # The arguments of a first crash are unknown.
        follows_crash = any(not (each.arguments or each.pause_count) for each in earlier)
        self.failures[name] = [*(each for each in earlier if each not in same), failure]
        succession = [] if same else _succession(failure, earlier)
        count = max((it.pause_count for it in succession if _is_broad(it)), default=0)
        if count or len(succession) >= DIFFERING_CALLS:
            known = [each.arguments for each in succession if each.arguments or each.pause_count]
            common = {
                at: value
                for at, value in arguments.items()
                if all(each.get(at) == value for each in known[:DIFFERING_CALLS])
            }
            self.failures[name].append(broad := Failure(common, seconds, failure.until))
            self._pause(name, broad, count)
        elif same or follows_crash:
            self._pause(name, failure, same[-1].pause_count if same else 0)

    def _pause(self, name: str, failure: Failure, earlier_count: int) -> None:
        failure.pause_count = earlier_count + 1
        failure.until += PAUSE_SECONDS[: failure.pause_count][-1]
        _log.warn("{text}. A deploy or a restart ends that", text=self._text(name, failure))

    def _text(self, name: str, failure: Failure) -> str:
        seconds = math.ceil(failure.until - self._clock())
        event = "ended the process" if failure.seconds == math.inf else "been interrupted"
        return f"{name}() has repeatedly {event}, so {failure.calls} are refused for {seconds} s"

    def _save(self, running: tuple[str, Arguments] | None = None) -> None:
        if self._files is not None and self._has_crashed:
            self._files.save(msgspec.msgpack.encode(_Saved(self._release, self.failures, running)))


def _is_broad(failure: Failure) -> bool:
    return _ALL_ARGUMENTS not in failure.arguments


def _succession(last: Failure, earlier: list[Failure]) -> list[Failure]:
    """Return `last` and the failures that have closely preceded it, the latest first."""
    found = [last]
    for each in reversed(earlier):
        # A pause of the same arguments has dealt with these, unless it rests on an unknown crash.
        if each.pause_count and not _is_broad(each) and each.seconds < math.inf:
            continue
        later = found[-1]
        began = later.until - (later.seconds if later.seconds < math.inf else 0)
        if not later.pause_count and began - each.until > SUCCESSION_SECONDS:
            break
        found.append(each)
    return found


def _checksums(given: object) -> Arguments:
    found: dict[str, object] = {_ALL_ARGUMENTS: given}
    for name, value in given.items() if isinstance(given, dict) else ():
        found[str(name)] = value
        for field, inner in list(value.items())[:MOST_FIELDS] if isinstance(value, dict) else ():
            found[f"{name}.{crc32(repr(field).encode())}"] = inner
    return {name: crc32(repr(value).encode()) for name, value in found.items()}
