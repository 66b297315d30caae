"""Who gets through a node's ports, and what both sides say of those who do not."""

from __future__ import annotations

import ipaddress
import os
import socket
import ssl
import stat
import tempfile
import warnings

import pytest
from cryptography import x509
from twisted.internet import endpoints
from twisted.internet.threads import deferToThread
from twisted.protocols import amp

import raft
from raft import api
from raft.errors import BadConfiguration, NotAppended, PeerRefused, RaftError
from raft.node.bounds import Bounds
from raft.security.authority import Authority
from raft.security.private_files import write_private
from raft.transport import commands
from raft.transport.boxes import encode_box
from raft.transport.ports import address_of
from raft.transport.tls.client_side import ClientTls
from tests.node.running import outcome, until
from tests.security.secured import SECONDS, ask, handshake_as_peer

pytestmark = [pytest.mark.integration, pytest.mark.deadline(60)]

URI = x509.UniformResourceIdentifier
STATUS = encode_box([(b"_ask", b"1"), (b"_command", b"Status")])


async def logged(texts, *words):
    await until(lambda: any(all(word in text for word in words) for text in texts))


async def refused_in_the_handshake(nodes, texts, who, cause):
    node = await nodes.alone()
    for port in (node.peer_port, node.client_port):
        texts.clear()
        assert "certificate" in (
            told := str(await handshake_as_peer(await nodes.connect(port, who), "b"))
        )
        assert cause[0] in told
        await logged(texts, "TLS with 127.0.0.1", cause[1])
        # A parser that was fed the greeting would have refused it, or let it in.
        assert not any("Refused" in text for text in texts)
    with pytest.raises(PeerRefused, match=cause[0]):
        await nodes.dial(node, who)


async def test_no_certificate_is_refused(nodes, logged_texts):
    """sc-N12."""
    cause = "requires a certificate", "presented no certificate"
    await refused_in_the_handshake(nodes, logged_texts, nodes.nameless, cause)


async def test_an_unknown_authority_is_refused(nodes, logged_texts):
    """sc-N12."""
    who = nodes.issue("peer/b", by=Authority.new("demo"))
    await refused_in_the_handshake(nodes, logged_texts, who, ["unknown authority"] * 2)


@pytest.mark.parametrize(("days", "cause"), [(-2, "expired"), (1, "not valid yet")])
async def test_a_certificate_outside_its_dates_is_refused(nodes, logged_texts, days, cause):
    """sc-N12, sc-K13: the refusal shows this node's clock."""
    who = nodes.issue("peer/b", from_days=days, days=days + 1)
    await refused_in_the_handshake(nodes, logged_texts, who, [cause] * 2)
    await logged(logged_texts, "local clock says")


async def refused_by_name(nodes, texts, who, id, cause):
    node = await nodes.alone()
    refusal = await handshake_as_peer(await nodes.connect(node.peer_port, who), id)
    assert isinstance(refusal, PeerRefused)
    assert cause in str(refusal)
    await logged(texts, f"calls itself {id}", cause)
    right = await nodes.connect(node.peer_port, nodes.issue(f"peer/{id}"))
    assert (await handshake_as_peer(right, id))[b"server_id"] == b"a"
    return node


async def test_a_clients_certificate_is_refused_at_the_port_for_peers(nodes, logged_texts):
    await refused_by_name(nodes, logged_texts, nodes.issue("admin/b"), "b", "the client admin/b")


@pytest.mark.parametrize("id", ["c", "B", "b.demo"])
async def test_a_node_cannot_call_itself_another(nodes, logged_texts, id):
    """sc-N13."""
    await refused_by_name(nodes, logged_texts, nodes.issue("peer/b"), id, f"for b, not for {id}")


async def test_a_certificate_of_another_cluster_is_refused(nodes, logged_texts):
    cause = "the cluster Demo, not for demo"
    node = await refused_by_name(nodes, logged_texts, nodes.issue("peer/b", "Demo"), "b", cause)
    admin = nodes.issue("admin/x", "Demo")
    assert cause in str(await ask(await nodes.connect(node.client_port, admin), "Status"))
    with pytest.raises(PeerRefused, match="the cluster demo, not for Demo"):
        await nodes.dial(node, admin)


async def test_the_dialled_node_must_be_the_one_that_is_meant(nodes, logged_texts):
    a, b = nodes.start("a"), nodes.start("b")
    a.components.network.set_peers({"c": address_of(b.peer_port)})
    await logged(logged_texts, "No connection to node c", "is for b, not for c")
    await logged(logged_texts, "TLS with", "does not accept the names in our certificate")


async def test_a_right_certificate_does_not_stand_for_the_data_directory(nodes):
    a, b = await nodes.found("ab")
    await until(lambda: a.context.server.configuration.member("b").incarnation)
    connection = await nodes.connect(a.peer_port, nodes.issue("peer/b"))
    refusal = await handshake_as_peer(connection, "b", cluster_id=b.identity.cluster_id)
    assert isinstance(refusal, PeerRefused)
    assert "directory" in str(refusal)


async def test_plaintext_and_tls_name_each_other(nodes, logged_texts):
    node = await refused_by_name(nodes, logged_texts, None, "b", "port requires TLS")
    assert "port requires TLS" in str(
        await ask(await nodes.connect(node.client_port, None), "Status")
    )
    plain = nodes.start("p", tls=None)
    with pytest.raises(NotAppended, match="does that port speak TLS"):
        await nodes.dial(plain, "admin/x")
    await logged(logged_texts, "it uses TLS, but this node has no [tls] section")


async def test_plaintext_is_tried_only_if_it_is_allowed_and_never_with_a_token(nodes):
    plain, admin = nodes.start("p", tls=None), nodes.issue("admin/x")
    assert (await nodes.dial(plain, ClientTls(admin, allow_plaintext=True))).tls is None
    with pytest.raises(NotAppended):
        await nodes.dial(plain, ClientTls(admin, "t" * 30, allow_plaintext=True))
    strict, before = nodes.start("a"), plain.components.network.counters.malformed
    strict.components.network.set_peers({"p": address_of(plain.peer_port)})
    await until(lambda: plain.components.network.counters.malformed >= before + 3)
    assert strict.components.network.counters.connected == 0


def status_by(context, port, session=None):
    with (
        socket.create_connection(("127.0.0.1", port.getHost().port), SECONDS) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as tls,
    ):
        tls.sendall(STATUS)
        return tls.recv(9), tls.session, tls.session_reused


@pytest.mark.parametrize(
    ("minimum", "version", "passes"),
    [("1.3", "TLSv1_2", False), ("1.2", "TLSv1_2", True), ("1.2", "TLSv1_1", False)],
)
async def test_old_versions_of_tls_are_refused(nodes, minimum, version, passes):
    node = await nodes.alone(tls=nodes.files(nodes.issue("peer/a"), minimum=minimum))
    context = nodes.standard_context("reader/x")
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    with warnings.catch_warnings(action="ignore"):
        context.minimum_version = context.maximum_version = ssl.TLSVersion[version]
    found = await outcome(deferToThread(status_by, context, node.client_port))
    assert found[0] == b"\0\7_answer" if passes else "PROTOCOL" in str(found)
    assert "PROTOCOL" in str(await outcome(deferToThread(status_by, context, node.peer_port)))


async def test_no_session_of_tls_is_resumed(nodes):
    port, context = (await nodes.alone()).client_port, nodes.standard_context("reader/x")
    _, session, _ = await deferToThread(status_by, context, port)
    answer, _, is_resumed = await deferToThread(status_by, context, port, session)
    assert (answer, is_resumed) == (b"\0\7_answer", False)


@pytest.mark.parametrize(
    "names",
    [
        [URI("raft://demo/admin/x\nFORGED")],
        [URI("raft://demo/admin/x\n")],
        [URI("raft://demo/admin/x"), URI("raft://demo/reader/x")],
        [x509.DNSName("FORGED")],
        b"\x30\x08\x86\x06\xffORGED",
    ],
)
async def test_odd_names_in_a_certificate_count_as_none(nodes, logged_texts, names):
    node = await nodes.alone()
    with pytest.raises(PeerRefused, match="certificate"):
        await nodes.dial(node, nodes.issue_with(names))
    assert "ORGED" not in "".join(logged_texts)


async def test_names_of_another_authority_are_mapped(nodes):
    nodes.set_access('[names]\n"ip:127.0.0.1" = "peer/a"\n"uri:spiffe://x/y" = "writer/y"')
    own = nodes.issue_with([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    node = await nodes.alone(tls=nodes.files(own))
    who = nodes.issue_with([URI("spiffe://x/y")])
    await nodes.client(who).write(["set", "k", 1])
    with pytest.raises(RaftError, match="nor the host localhost"):
        await nodes.client(who).status(f"localhost:{node.client_port.getHost().port}")


async def test_an_authority_of_clients_makes_no_peer(nodes):
    other = Authority.new("demo")
    write_private(path := nodes.path / "clients.pem", other.public_pem)
    node = await nodes.alone(tls=nodes.files(nodes.issue("peer/a"), client_authorities=path))
    await nodes.dial(node, nodes.issue("writer/x", by=other))
    connection = await nodes.connect(node.peer_port, nodes.issue("peer/b", by=other))
    assert "unknown authority" in str(await handshake_as_peer(connection, "b"))


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
async def test_stock_amp_and_the_functions_connect(nodes):
    node, files = await nodes.alone(), nodes.issue("writer/x")
    (roots := nodes.path / "roots").mkdir()
    (roots / "root.pem").write_bytes(nodes.authority.public_pem)
    port, own = node.client_port.getHost().port, files.certificate
    text = f"tls:127.0.0.1:{port}:certificate={own}:privateKey={own}:trustRoots={roots}"
    from twisted.internet import reactor

    stock = await endpoints.connectProtocol(endpoints.clientFromString(reactor, text), amp.AMP())
    assert (await stock.callRemote(commands.Leader))["leader"] == "a"
    stock.transport.loseConnection()
    await raft.write(("a", text), ["set", "k", 1], SECONDS)
    api.use(files)
    try:
        assert await raft.read(("a", f"127.0.0.1:{port}"), ["get", "k"], SECONDS) == 1
    finally:
        api.use(None)


async def test_values_of_any_size_and_a_snapshot_travel(nodes):
    await nodes.found("ab", bounds=Bounds(trailing_bytes=0))
    leader, client = await nodes.leader(), nodes.client("writer/x")
    for size in (*range(16_200, 16_400, 7), 65_536, 1 << 20, 3 << 20):
        await client.write(["set", "k", value := os.urandom(size)])
        assert await client.read(["get", "k"]) == value
    for _ in range(2):
        await client.write(["set", "more", bytes(200_000)])
        await leader.take_snapshot()
    await until(lambda: leader.status()["first_index"] > 1)
    c = nodes.start("c")
    await leader.set_configuration([nodes.member(c)], SECONDS)
    await until(lambda: c.replica.digest == leader.replica.digest)
    assert c.status()["snapshot_index"]


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="Linux has this option")
async def test_the_socket_keeps_its_options_under_tls(nodes):
    below = (await nodes.dial(await nodes.alone(), "reader/x")).transport.socket
    for option in (socket.TCP_NODELAY, socket.TCP_USER_TIMEOUT):
        assert below.getsockopt(socket.IPPROTO_TCP, option)


async def test_a_changed_byte_ends_the_connection(nodes, logged_texts):
    connection = await nodes.dial(await nodes.alone(), "reader/x")
    connection.transport.socket.send(b"\x17\3\3\0\x20" + bytes(32))
    assert "TLS failed" in await connection.lost


async def test_a_unix_socket_is_private_and_needs_no_certificate(nodes):
    with tempfile.TemporaryDirectory(dir="/tmp") as short:
        node = await nodes.alone(client_endpoint=f"unix:{short}/s")
        assert stat.S_IMODE(os.stat(f"{short}/s").st_mode) == 0o600
        assert b"entry" in await ask(await nodes.dial(node, None), "GetEntry", index="1")
        await node.stopService()


def test_an_ssl_endpoint_does_not_pass_for_mutual_tls(nodes):
    with pytest.raises(BadConfiguration, match=r"does not require a certificate.*\[tls\]"):
        nodes.start("a", tls=None, client_endpoint="ssl:0:interface=127.0.0.1")
    with pytest.raises(BadConfiguration, match="cannot be combined with"):
        nodes.start("a", http_endpoint="ssl:0:interface=127.0.0.1")
