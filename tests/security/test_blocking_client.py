"""The ways in which the blocking client proves its name, and checks that of a node."""

from __future__ import annotations

import select

import pytest
from cryptography import x509

from raft.blocking import BlockingClient
from raft.blocking.sockets import Sockets
from raft.errors import BadConfiguration, NotAppended, PeerRefused, Unauthorized
from raft.security.access import hashed
from raft.security.authority import Authority
from raft.transport.ports import address_of
from tests.security.blocking_steps import LOOPBACK, call, id_at
from tests.security.secured import SECONDS

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120)]

TOKEN = "canary-token-of-enough-letters"
NODE = x509.UniformResourceIdentifier("raft://demo/peer/a")


async def test_a_token_gives_its_role_and_no_more(nodes):
    nodes.set_access(f'[tokens]\n"writer/ci" = "{hashed(TOKEN.encode())}"')
    at, tls = address_of((await nodes.alone()).client_port), nodes.nameless
    assert await call(at, "write", ["cas", "k", None, 1], tls=tls, token=TOKEN) is True
    with pytest.raises(Unauthorized, match="admin"):
        await call(at, "take_snapshot", at, tls=tls, token=TOKEN)
    with pytest.raises(PeerRefused, match="token is not in") as refusal:
        await id_at(at, tls=tls, token=TOKEN + "x")
    assert TOKEN not in str(refusal.value)
    with pytest.raises(PeerRefused):
        await id_at(at, tls=tls)
    with pytest.raises(BadConfiguration, match="only with TLS"):
        BlockingClient(at, token=TOKEN)


async def test_plaintext_is_tried_only_if_it_is_allowed_and_never_with_a_token(nodes):
    at, tls = address_of(nodes.start("p", tls=None).client_port), nodes.issue("admin/x")
    assert await id_at(at, tls=tls, allow_plaintext=True) == "p"
    for options in ({}, {"allow_plaintext": True, "token": TOKEN}):
        with pytest.raises(NotAppended, match="does that port speak TLS"):
            await id_at(at, tls=tls, **options)


async def test_a_wrong_certificate_is_no_reason_for_plaintext(nodes):
    at = address_of(nodes.start("a", allow_plaintext=True).client_port)
    assert await id_at(at) == "a"
    with pytest.raises(PeerRefused, match="not for other"):
        await id_at(at, tls=nodes.issue("admin/x", "other"), allow_plaintext=True)


async def test_a_node_without_a_raft_name_must_have_that_of_its_host(nodes):
    nodes.set_access('[names]\n"ip:127.0.0.1" = "peer/a"\n"dns:shop" = "writer/shop"')
    own = nodes.issue_with([LOOPBACK])
    port = nodes.start("a", tls=nodes.files(own)).client_port.getHost().port
    tls = nodes.issue_with([x509.DNSName("shop")])
    assert await id_at(f"127.0.0.1:{port}", tls=tls) == "a"
    with pytest.raises(PeerRefused, match="nor the host localhost"):
        await id_at(f"localhost:{port}", tls=tls)


async def test_a_node_with_a_raft_name_may_be_dialled_by_any_host_name(nodes):
    port = nodes.start("a", tls=nodes.files(nodes.issue_with([NODE]))).client_port.getHost().port
    assert await id_at(f"localhost:{port}", tls=nodes.issue("reader/x")) == "a"


@pytest.mark.parametrize(
    "form",
    [
        "tls:{}:{}:certificate={own}:privateKey={own}:trustRoots={roots}",
        "ssl:host={}:port={}:certKey={own}:privateKey={own}:caCertsDir={roots}",
    ],
    ids=["tls", "ssl"],
)
async def test_an_endpoint_string_checks_authority_and_host(nodes, form):
    shown = nodes.issue_with([NODE, LOOPBACK])
    port = nodes.start("a", tls=nodes.files(shown)).client_port.getHost().port
    own = nodes.issue("reader/x").certificate
    (roots := nodes.path / "roots").mkdir()

    def ask(host="127.0.0.1", own=own):
        return id_at(form.format(host, port, own=own, roots=roots))

    (roots / "other.pem").write_bytes(Authority.new("other").public_pem)
    with pytest.raises(PeerRefused, match="is not accepted"):
        await ask()
    (roots / "root.pem").write_bytes(nodes.authority.public_pem)
    assert await ask() == "a"
    with pytest.raises(PeerRefused, match="not valid for 'localhost'"):
        await ask("localhost")
    with pytest.raises(BadConfiguration, match="usable address"):
        await ask(own=nodes.path / "missing.pem")


@pytest.mark.skipif(not hasattr(select, "POLLRDHUP"), reason="Linux tells of a hang-up")
async def test_a_refusal_is_named_also_if_the_node_hangs_up_before_the_greeting(nodes, monkeypatch):
    connect = Sockets.connect

    def late(*arguments):
        made, watch = (yield from connect(*arguments)), select.poll()
        watch.register(made, select.POLLRDHUP)
        watch.poll(1000 * SECONDS)
        return made

    monkeypatch.setattr(Sockets, "connect", late)
    at = address_of(nodes.start("a").client_port)
    with pytest.raises(PeerRefused, match="this client's certificate"):
        await id_at(at, tls=nodes.issue("admin/x", by=Authority.new("demo")))
