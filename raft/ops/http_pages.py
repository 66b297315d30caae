"""The requests and pages of a node's HTTP server, on Twisted's web server."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import cache, partial
from importlib.resources import files
from io import BytesIO
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import Deferred
from twisted.web.http import HTTPChannel
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site

from raft.errors import Diverged
from raft.ops.events import MOST_STREAMS, EventStreams
from raft.ops.http_connections import in_turns
from raft.ops.https import HttpsConnection
from raft.ops.metrics import Metrics
from raft.ops.shown import ShownNode
from raft.security.names import Principal
from raft.transport.endpoints import parse_dial, parse_listen
from raft.transport.host_names import is_among

if TYPE_CHECKING:
    from raft.ops.api.server import Api

MOST_BODY_BYTES = 4096
"""The largest request body, which is discarded; a larger one aborts the connection."""
MOST_API_BODY_BYTES = 128 << 20
"""The same limit with the JSON API. Below it, an oversized body is discarded and gets 413."""

LOOPBACK_NAMES = frozenset({"localhost", "127.0.0.1", "::1"})
MISDIRECTED = (
    b"This node does not serve that host name. To allow it, add it to listen.http_hosts in the "
    b"node's configuration.\n"
)

_HOST = re.compile(r"(?:\[(?P<v6>[0-9A-Fa-f:.]+)\]|(?P<name>[^:\[\]/@\s]+))(?::\d{1,5})?", re.ASCII)

HEADERS = {
    "Server": "raft",
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}

PAGE_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)

HTML = "text/html; charset=utf-8"
STREAM = "text/event-stream"
TEXT = "text/plain; charset=utf-8"
JSON = "application/json"

ROUTES = {
    "/": "the status page for a browser, otherwise this list",
    "/health": "200 while the node is serving and knows a leader, otherwise 503",
    "/health/live": "200 unless the node has failed and needs a restart, otherwise 503",
    "/health/ready": "200 while writes and reads work and the node has caught up, otherwise 503",
    "/status": "the status of the node and its cluster, as JSON",
    "/metrics": "metrics in the Prometheus format",
    "/events": "the status page's data, as server-sent events: history, then state and event",
}
INDEX = "".join(
    ["A node of a Raft cluster.\n", *(f"{path:15}{text}\n" for path, text in ROUTES.items())]
).encode()


class RootResource(Resource):
    """The root resource, which checks each request and then routes it to its page."""

    isLeaf = True

    def __init__(
        self, node: ShownNode, metrics: Metrics, events: EventStreams, api: Api | None
    ) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._api = api
        self._node = node
        self._events = events
        self._pages: dict[bytes, Callable[[], tuple[int, str, bytes]]] = {
            b"/": lambda: (200, TEXT, INDEX),
            b"/health": self._health,
            b"/health/live": self._live,
            b"/health/ready": self._ready,
            b"/events": self._stream,
            b"/page.css": partial(_file, "page.css", "text/css; charset=utf-8"),
            b"/page.js": partial(_file, "page.js", "text/javascript; charset=utf-8"),
            b"/icon.svg": partial(_file, "icon.svg", "image/svg+xml"),
            b"/status": lambda: (200, JSON, as_json(node.status())),
            b"/metrics": lambda: (200, metrics.content_type, metrics.page()),
        }

    def render(self, request: Request) -> bytes | int:
        """Answer one request."""
        # These are set first, so that Twisted's own page for an unexpected error carries them too.
        for name, value in HEADERS.items():
            request.setHeader(name, value)
        if self._api is not None and request.path.startswith(b"/v1/") and self._is_named(request):
            return _render_later(request, self._api)
        status, kind, body = self._answer(request)
        request.setResponseCode(status)
        request.setHeader("Content-Type", kind)
        if kind == HTML:
            request.setHeader("Content-Security-Policy", PAGE_POLICY)
        if status == 405:
            request.setHeader("Allow", "GET, HEAD")
        if request.method == b"HEAD":
            request.setHeader("Content-Length", str(len(body)))
            return b""
        if kind == STREAM:
            # Without this header, nginx buffers the events.
            request.setHeader("X-Accel-Buffering", "no")
            self._events.add(request)
            return NOT_DONE_YET
        return body

    def _answer(self, request: Request) -> tuple[int, str, bytes]:
        if not self._is_named(request):
            return 421, TEXT, MISDIRECTED
        connection: object = request.transport
        if isinstance(connection, HttpsConnection) and (refusal := connection.refusal(request)):
            return refusal[0], TEXT, refusal[1].encode()
        if request.path.startswith(b"/v1/"):
            return 404, TEXT, b"The JSON API is off; see listen.http_api.\n"
        if request.method not in (b"GET", b"HEAD"):
            return 405, TEXT, b"Only GET and HEAD are allowed here.\n"
        if request.path == b"/" and b"text/html" in (request.getHeader(b"Accept") or b""):
            return _file("index.html", HTML)
        page = self._pages.get(request.path)
        return page() if page else (404, TEXT, b"There is no such page; / lists all pages.\n")

    def _is_named(self, request: Request) -> bool:
        """Return whether the Host header names this node, or a host that its settings allow.

        The IP address at which the connection arrived is accepted too. That is safe, because in a
        DNS rebinding attack the browser sends the attacker's name, not the address.
        """
        # The header is read as bytes, because Twisted's own decoding raises on invalid UTF-8.
        given = request.requestHeaders.getRawHeaders(b"Host") or []
        if not given and request.clientproto == b"HTTP/1.0":
            # HTTP/1.0 does not require a Host header. Some monitors omit it, but a browser always
            # sends one.
            return True
        host = host_of(given[0].decode("latin-1")) if len(given) == 1 else None
        if host is None:
            return False
        arrived: Any = request.getHost()
        known = [*LOOPBACK_NAMES, *self._node.settings.http_hosts]
        if hasattr(arrived, "host"):
            known.append(arrived.host)
        connection: object = request.transport
        if isinstance(connection, HttpsConnection):
            known += connection.certified_hosts
        return is_among(host, known) or is_among(host, own_names(self._node))

    def _stream(self) -> tuple[int, str, bytes]:
        if len(self._events.streams) >= MOST_STREAMS:
            return 503, TEXT, b"Too many status pages are open on this node.\n"
        return 200, STREAM, b""

    def _live(self) -> tuple[int, str, bytes]:
        # A restart does not repair a state that has diverged.
        failure = None if isinstance(self._node.failure, Diverged) else self._node.failure
        return self._verdict("live", f"it has failed: {failure}" if failure else "")

    def _ready(self) -> tuple[int, str, bytes]:
        status = self._node.status()
        first = {key: bool(status.get(key)) for key in ("writes_work", "reads_work")}
        return self._verdict("ready", self._node.unready(), first)

    def _verdict(
        self, word: str, reason: str, first: dict[str, bool] | None = None
    ) -> tuple[int, str, bytes]:
        node = self._node
        answer = {"id": node.id, word: not reason, "leader": node.leader() or "", "reason": reason}
        return (503 if reason else 200), JSON, as_json({**(first or {}), **answer})

    def _health(self) -> tuple[int, str, bytes]:
        node = self._node
        leader, status = node.leader(), node.status()
        if node.failure is not None:
            reason = f"it has failed: {node.failure}"
        elif not node.running:
            reason = "it is not running"
        elif node.settings.hold:
            reason = "it runs with --hold, and applies no entries"
        elif status.get("directory_lost"):
            reason = f"its data directory {status['data_directory']} was deleted or moved"
        elif status.get("storage_full"):
            reason = f"there is no free disk space in {status['data_directory']}"
        elif status.get("removed"):
            reason = "it was removed from the cluster"
        elif not leader and _is_refused(status):
            reason = str(status["unready"])
        else:
            reason = "" if leader else "it knows no leader"
        return self._verdict("healthy", reason)


def _is_refused(status: Mapping[str, Any]) -> bool:
    found = status.get("problems", ())
    return any((each["kind"], each["node"]) == ("refused", status["id"]) for each in found)


def _caller(request: Request, logs: bool) -> Principal | None:
    connection: object = request.transport
    return connection.caller(request, logs) if isinstance(connection, HttpsConnection) else None


def _render_later(request: Request, api: Api) -> int:
    def respond(answer: tuple[int, bytes]) -> None:
        if not gone.called:
            request.setResponseCode(answer[0])
            request.setHeader("Content-Type", JSON)
            request.setHeader("Content-Length", str(len(answer[1])))
            request.write(answer[1])
            request.finish()

    def ended(result: object) -> object:
        connection.fire_when_sent(sent, api.calls.are_reads_blocked)
        return result

    gone = request.notifyFinish().addErrback(lambda _: None)
    connection: Any = request.transport
    in_steps = partial(in_turns, connection.factory.turns)
    sent: Deferred[None] = Deferred()
    answering = api.answer(request, partial(_caller, request, logs=True), in_steps, sent)
    Deferred.fromCoroutine(answering).addCallback(respond).addBoth(ended)
    return NOT_DONE_YET


@cache
def _file(name: str, kind: str) -> tuple[int, str, bytes]:
    return 200, kind, files("raft.ops.page").joinpath(name).read_bytes()


def own_names(node: ShownNode) -> set[str]:
    """Return the hosts of the node's HTTP endpoint, and of its peer and client addresses."""
    addresses = [node.settings.peer_address]
    members: Any = node.status().get("members", ())
    for member in members:
        if member["id"] == node.id:
            addresses += [member["peer_address"], member["client_address"]]
    names = {parse_listen(node.settings.http_endpoint).host}
    names.update(parse_dial(address).host for address in addresses if address)
    return {name.lower() for name in names if name}


def host_of(header: str) -> str | None:
    """Return the lower-case host of a Host header without its port, or None if it is malformed."""
    found = _HOST.fullmatch(header.strip())
    return (found["v6"] or found["name"]).lower() if found else None


def as_json(value: object) -> bytes:
    """Encode plain values as one line of JSON."""
    return msgspec.json.encode(value) + b"\n"


class _Request(Request):
    """A request whose body only the JSON API sees."""

    _body_bytes = 0

    def __init__(self, api: Api | None, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)  # type: ignore[no-untyped-call]
        self._api = api

    def process(self) -> None:
        """Process the request once the connection is ready to serve it."""
        connection: Any = self.transport
        connection.serve(super().process)

    def finish(self) -> None:
        """Finish the response. Twisted may start the connection's next request within this call."""
        connection: Any = self.transport
        connection.is_serving = False
        super().finish()  # type: ignore[no-untyped-call]
        if connection.is_finishing:
            connection.finish()

    def gotLength(self, length: int | None) -> None:
        """Start the body without storing it; Twisted would write a large body to a file."""
        self.content = BytesIO()
        if self._api is not None:
            self._api.begin(self, partial(_caller, self, logs=False))

    def handleContentChunk(self, chunk: bytes) -> None:
        """Pass a body chunk to the JSON API or discard it; disconnect if the body is too large."""
        self._body_bytes += len(chunk)
        if self._api is not None:
            self._api.receive(self, chunk)
        most = MOST_BODY_BYTES if self._api is None else MOST_API_BODY_BYTES
        if self._body_bytes > most and self.channel is not None:
            self.channel.forceAbortClient()


class _QuietChannel(HTTPChannel):
    """Closes connections without Twisted's log line, which a monitor would cause at each scrape."""

    site: QuietSite
    _is_kept_alive = False

    def dataReceived(self, data: bytes) -> None:
        """Parse `data`. The short timeout applies again from the first byte of a request."""
        if self._is_kept_alive:
            self._is_kept_alive = False
            self.setTimeout(self.site.timeOut)  # type: ignore[no-untyped-call]
        super().dataReceived(data)  # type: ignore[no-untyped-call]

    def timeoutConnection(self) -> None:
        """Close a silent connection. `HttpConnection` aborts it if that takes too long."""
        connection: Any = self.transport
        is_between_requests = connection.is_between_requests and not self.requests
        if is_between_requests and self.site.keep_alive_seconds and not self._is_kept_alive:
            self._is_kept_alive = True
            self.setTimeout(self.site.keep_alive_seconds)  # type: ignore[no-untyped-call]
        else:
            self.loseConnection()  # type: ignore[no-untyped-call]

    def forceAbortClient(self) -> None:
        """Close the connection at once."""
        connection: Any = self.transport
        connection.abort()


class QuietSite(Site):
    """A `Site` without an access log, which would get a line for every request of a monitor."""

    displayTracebacks = False
    noisy = False
    protocol: Any = _QuietChannel

    def __init__(
        self,
        pages: Resource,
        reactor: Any,
        api: Api | None,
        idle_seconds: float,
        keep_alive_seconds: float = 0,
    ) -> None:
        self.keep_alive_seconds = keep_alive_seconds
        super().__init__(  # type: ignore[no-untyped-call]
            pages, requestFactory=partial(_Request, api), timeout=idle_seconds, reactor=reactor
        )

    def startFactory(self) -> None:
        """Do nothing: Twisted would start a once-per-second timer for its access log."""

    def stopFactory(self) -> None:
        """Do nothing, because `startFactory` started nothing."""

    def log(self, request: object) -> None:
        """Log nothing."""
