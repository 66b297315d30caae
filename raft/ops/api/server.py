"""Requests to the JSON API: who may ask, how much, and the call of the node.

A browser sends `Origin` with every POST, and any request with that header is refused. So is any
body that is not `application/json`, which no form can send.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.web.server import Request

from raft import errors, numbering
from raft.codec import UNREADABLE, Codec
from raft.ops.api.openapi import document
from raft.ops.api.routes import OpenedSession, Problem, Route, plan_in, problem_of, routes_of
from raft.release import VERSION
from raft.security.names import Principal

_log = Logger()

MOST_REQUESTS: Final = 256
"""Requests in flight; more get 503."""
BUFFERED_COMMANDS: Final = 16
"""The bodies of all requests together are at most this many times the limit for a command."""

DOCUMENT: Final = "/v1/openapi.json"
_JSON: Final = b"application/json"


class Calls(Protocol):
    """A node, for callers with a name or without; each call works on a follower too."""

    def write(
        self,
        command: object,
        timeout: float | None,
        session: numbering.SessionCall | None,
        name: Principal | None,
    ) -> Deferred[Any]:
        """Apply a command exactly once."""

    def read(self, query: object, timeout: float | None, consistency: str) -> Deferred[Any]:
        """Answer a query."""

    def open(
        self, timeout: float | None, name: Principal | None
    ) -> Deferred[numbering.OpenedSession]:
        """Open a session."""

    def close(self, id: bytes, timeout: float | None, name: Principal | None) -> Deferred[bool]:
        """Close a session; fires with whether it was there."""


class Rejected(Exception):
    """A request that does not reach the node."""

    def __init__(self, status: int, message: str, code: str = errors.BadCommand.code) -> None:
        self.status = status
        self.problem = Problem("not-applied" if status == 503 else "refused", code, message)


class Api:
    """Answers the requests under `/v1/` for one node.

    Attributes:
        busy: the requests that wait for the node.
    """

    def __init__(self, calls: Calls, machine: object, codec: Codec) -> None:
        self._calls, self._limit_bytes = calls, codec.limit_bytes
        self._routes, self._plan = routes_of(machine, codec), plan_in(machine)
        self._bodies: dict[Request, bytearray | Rejected] = {}
        self._buffered_bytes = 0
        self.busy: set[Request] = set()

    def begin(self, request: Request, identify: Callable[[], object]) -> None:
        """Decide by its headers whether the body of a request is kept."""
        try:
            self._check_headers(request, identify)
            self._bodies[request] = bytearray()
        except Rejected as rejected:
            self._bodies[request] = rejected
        request.notifyFinish().addBoth(lambda _: self._forget(request))

    def _check_headers(self, request: Request, identify: Callable[[], object]) -> None:
        if request.getHeader(b"Origin") is not None:
            raise Rejected(403, "Web pages cannot call this API.", errors.Unauthorized.code)
        _name(identify)
        if (request.getHeader(b"Content-Type") or b"").split(b";")[0].strip().lower() != _JSON:
            raise Rejected(415, "Send Content-Type: application/json, as `curl --json` does.")

    def receive(self, request: Request, chunk: bytes) -> None:
        """Keep a part of a body, if there is room."""
        body, limit = self._bodies.get(request), self._limit_bytes
        if not isinstance(body, bytearray):
            return
        if len(body) + len(chunk) > limit:
            text = f"The body has more than {limit} bytes; see limits.command_bytes."
            rejected = Rejected(413, text, errors.CommandTooLarge.code)
        elif self._buffered_bytes + len(chunk) > BUFFERED_COMMANDS * max(limit, 1 << 20):
            rejected = Rejected(503, "Too many bytes are in flight.", errors.Overloaded.code)
        else:
            body += chunk
            self._buffered_bytes += len(chunk)
            return
        self._forget(request)
        self._bodies[request] = rejected

    def _forget(self, request: Request) -> None:
        # The command of a caller that has left stays in memory until the node has answered.
        if request not in self.busy:
            body = self._bodies.pop(request, None)
            self._buffered_bytes -= len(body) if isinstance(body, bytearray) else 0

    async def answer(
        self, request: Request, identify: Callable[[], Principal | None]
    ) -> tuple[int, bytes]:
        """Return the status and the JSON that answer a request."""
        path = request.path.decode(errors="replace")
        route = self._routes.get(path)
        try:
            name = _name(identify)
            if route is None and path != DOCUMENT:
                raise Rejected(404, f"There is no such route; see {DOCUMENT}.", "NOT_FOUND")
            if request.method not in (allowed := (b"POST",) if route else (b"GET", b"HEAD")):
                request.setHeader(b"Allow", b", ".join(allowed))
                raise Rejected(405, f"Use {allowed[0].decode()}.")
            if route is None:
                title = self._plan.name if self._plan else "txraft"
                return 200, _json(document(self._routes, title, VERSION))
            return 200, await self._carry_out(route, request, name)
        except Rejected as rejected:
            if rejected.status == 401:
                request.setHeader("WWW-Authenticate", 'Bearer realm="raft"')
            return rejected.status, _json(rejected.problem)
        except Exception as error:
            if not isinstance(error, errors.RaftError):
                _log.failure("A request to the JSON API has failed")
            known = error if isinstance(error, errors.RaftError) else errors.OutcomeUnknown()
            is_write = route is not None and route.kind == "write"
            status, problem = problem_of(known, is_write, self._plan is not None)
            return status, _json(problem)

    async def _carry_out(self, route: Route, request: Request, name: Principal | None) -> bytes:
        if isinstance(body := self._bodies[request], Rejected):
            raise body
        if len(self.busy) >= MOST_REQUESTS:
            raise errors.Overloaded(f"{MOST_REQUESTS} HTTP requests are in flight")
        options = _options(request, route)
        try:
            decoded = msgspec.json.decode(body, type=route.body_type)
        except UNREADABLE as error:
            raise Rejected(400, f"The body is wrong: {error}") from None
        self.busy.add(request)
        try:
            result = await self._call(route, route.request(decoded), options, name)
        finally:
            self.busy.discard(request)
            self._forget(request)
        try:
            return _json({"result": route.result(result)})
        except UNREADABLE as error:
            kind = errors.ResultDropped if route.kind == "write" else errors.BadCommand
            raise kind(f"the result cannot be written as JSON: {error}") from None

    async def _call(self, route: Route, given: Any, options: Any, name: Principal | None) -> Any:
        calls, timeout = self._calls, options.timeout or None
        match route.kind:
            case "write":
                return await calls.write(given, timeout, options.call(), name)
            case "read":
                return await calls.read(given, timeout, options.consistency)
            case "open":
                opened = await calls.open(timeout, name)
                return OpenedSession(opened.id.hex(), opened.timeout_seconds, opened.results)
            case "close":
                return await calls.close(bytes.fromhex(given.session), timeout, name)


def _name(identify: Callable[[], Any]) -> Any:
    try:
        return identify()
    except errors.Unauthorized as error:
        raise Rejected(401, f"The caller is not known: {error.args[0]}.", error.code) from None


def _options(request: Request, route: Route) -> Any:
    given: dict[bytes, list[bytes]] = request.args or {}
    try:
        named = {name.decode(): b",".join(each).decode() for name, each in given.items()}
        return msgspec.convert(named, route.options, strict=False)
    except UNREADABLE as error:
        raise Rejected(400, f"A query parameter is wrong: {error}") from None


def _json(value: object) -> bytes:
    return msgspec.json.encode(value) + b"\n"
