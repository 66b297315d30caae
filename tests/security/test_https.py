"""The HTTP door of a node with TLS."""

from __future__ import annotations

import base64
import contextlib
import http.client

import pytest
from twisted.internet.threads import deferToThread

from raft import NodeCredentials
from raft.ops.https import needs_https
from raft.security.names import Principal
from raft.security.private_files import write_private
from tests.node.running import LOOPBACK, outcome
from tests.security.secured import SECONDS
from tests.security.tokens import TOKEN, TOKENS

pytestmark = [pytest.mark.integration, pytest.mark.deadline(60)]


def connection_to(node, context):
    port = node.ops.port.getHost().port
    if context is None:
        return http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)
    return http.client.HTTPSConnection("127.0.0.1", port, timeout=SECONDS, context=context)


def get(node, context, path, **headers):
    def ask():
        with contextlib.closing(connection_to(node, context)) as connection:
            connection.request("GET", path, headers=headers)
            with connection.getresponse() as response:
                assert TOKEN.encode() not in response.read()
                return response.status

    return deferToThread(ask)


@pytest.fixture
def exposed(monkeypatch, nodes):
    """Treat the loopback as if other computers reached it."""
    monkeypatch.setattr("raft.ops.http.needs_https", lambda _: True)
    nodes.set_access(TOKENS)


async def test_loopback_stays_plain_and_nothing_else_does(nodes):
    assert await get(await nodes.alone(http_endpoint=LOOPBACK), None, "/status") == 200
    assert all(map(needs_https, ("tcp:9", "tcp6:9", "192.0.2.1:9", "systemd:domain=INET:index=0")))


async def test_https_shows_health_to_all_and_the_rest_to_readers(nodes, exposed):
    node = await nodes.alone(http_endpoint=LOOPBACK)
    nobody, reader = nodes.standard_context(), nodes.standard_context("reader/x")
    assert await get(node, nobody, "/health") == await get(node, nobody, "/health/live") == 200
    assert await get(node, nobody, "/health/../status") == 404
    assert await get(node, nobody, "/events") == 401
    basic = base64.b64encode(f"any:{TOKEN}".encode()).decode()
    for path in ("/", "/status", "/metrics"):
        assert await get(node, None, path) == 400
        assert await get(node, reader, path) == 200
        assert await get(node, reader, path, Host="other.example") == 421
        for right in (f"Bearer {TOKEN}", f"Basic {basic}"):
            assert await get(node, nobody, path, Authorization=right) == 200
        for wrong in ("", f"Bearer {TOKEN}x", "Basic", "Basic \xff="):
            assert await get(node, nobody, path, Authorization=wrong) == 401


async def test_a_denied_reader_loses_its_stream(nodes, exposed):
    node = await nodes.alone(http_endpoint=LOOPBACK)
    with contextlib.closing(connection_to(node, nodes.standard_context("reader/x"))) as connection:
        await deferToThread(connection.request, "GET", "/events")
        with await deferToThread(connection.getresponse) as stream:
            assert await deferToThread(stream.readline)
            nodes.set_access('denied = ["reader/x"]')
            ended = await outcome(deferToThread(stream.read))
    assert isinstance(ended, ConnectionError | http.client.IncompleteRead)


async def test_the_names_of_the_certificate_are_answered_and_follow_a_renewal(nodes, exposed):
    def issued(*hosts):
        return nodes.authority.issue(Principal("demo", "peer", "a"), ["127.0.0.1", *hosts])

    write_private(
        path := nodes.path / "a.pem", issued("A.db.example", "*.pods.example", "10.0.0.9")
    )
    node = nodes.start("a", http_endpoint=LOOPBACK, tls=NodeCredentials(path))
    reader = nodes.standard_context("reader/x")
    for host in ("a.db.example:9001", "a.db.example.", "x.pods.example", "10.0.0.9"):
        assert await get(node, reader, "/metrics", Host=host) == 200
    for host in ("pods.example", "y.x.pods.example", "b.db.example"):
        assert await get(node, reader, "/metrics", Host=host) == 421
    write_private(path, issued("b.db.example"))
    node.tls.reload()
    assert await get(node, reader, "/metrics", Host="b.db.example") == 200


async def test_each_challenge_has_a_header_line_of_its_own(nodes, exposed):
    node = nodes.start("a", http_endpoint=LOOPBACK)
    with contextlib.closing(connection_to(node, nodes.standard_context())) as connection:
        await deferToThread(connection.request, "GET", "/")
        with await deferToThread(connection.getresponse) as response:
            challenges = response.headers.get_all("WWW-Authenticate")
    assert challenges == ['Basic realm="raft"', 'Bearer realm="raft"']
