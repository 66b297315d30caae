"""A node's own files: at its start, when they change, and when they expire."""

from __future__ import annotations

import os
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from raft.errors import BadConfiguration
from raft.security.authority import Authority
from raft.transport.tls import node_side
from raft.transport.tls.client_side import ClientTls
from tests.node.running import until
from tests.security.secured import ask

pytestmark = [pytest.mark.integration, pytest.mark.deadline(60)]

BEGIN = b"-----BEGIN CERTIFICATE"


def pem(nodes, *arguments, **named):
    return Path(nodes.issue(*arguments, **named).certificate).read_bytes()


WRONG = {
    "no readable certificate": lambda n: pem(n, "peer/a")[:-100],
    "no private key": lambda n: BEGIN + pem(n, "peer/a").split(BEGIN)[1],
    "does not match": lambda n: BEGIN.join(pem(n, "peer/a").split(BEGIN)[at] for at in (0, 1)),
    "for b, not for a": lambda n: pem(n, "peer/b"),
    "the client admin/a": lambda n: pem(n, "admin/a"),
    "the cluster other": lambda n: pem(n, "peer/a", "other"),
    "unknown authority": lambda n: pem(n, "peer/a", by=Authority.new("demo")),
    "expired at": lambda n: pem(n, "peer/a", from_days=-2, days=-1),
}


@pytest.mark.parametrize("cause", WRONG)
async def test_a_wrong_file_keeps_the_former_and_starts_no_node(nodes, logged_texts, cause):
    node = await nodes.alone()
    path = Path(node.settings.tls.certificate)
    path.write_bytes(WRONG[cause](nodes))
    node.tls.reload()
    node.tls.reload()
    assert cause in node.status()["tls"]["reload_error"]
    assert sum(cause in text and str(path) in text for text in logged_texts) == 1
    await nodes.dial(node, "reader/x")
    with pytest.raises(BadConfiguration, match=cause):
        nodes.start("a", tls=node.settings.tls, directory="second")
    path.write_bytes(pem(nodes, "peer/a"))
    node.tls.reload()
    assert node.status()["tls"]["reload_error"] == ""


@pytest.mark.parametrize("mode", [0o640, 0o604])
async def test_a_key_that_others_may_read_is_refused(nodes, mode):
    node = await nodes.alone()
    os.chmod(node.settings.tls.certificate, mode)
    node.tls.reload()
    assert "chmod 600" in node.status()["tls"]["reload_error"]
    with pytest.raises(BadConfiguration, match="chmod 600"):
        nodes.start("a", tls=node.settings.tls, directory="second")
    with pytest.raises(BadConfiguration, match="chmod 600"):
        nodes.client(node.settings.tls)


async def test_changed_files_are_found_and_an_end_is_announced(nodes, monkeypatch, logged_texts):
    """sc-U8."""
    monkeypatch.setattr(node_side, "CHECK_INTERVAL_SECONDS", 0.02)
    node = await nodes.alone()
    before = await nodes.dial(node, "reader/x")
    assert not node.status()["tls"]["expires_soon"]
    ending = nodes.issue("peer/a", from_days=-335, days=30)
    os.replace(ending.certificate, node.settings.tls.certificate)
    await until(lambda: node.status()["tls"]["expires_soon"])
    after = await nodes.dial(node, "reader/x")
    assert after.tls.certificate.ends_at == node.status()["tls"]["expires_at"]
    assert b"status" in await ask(before, "Status")
    assert sum("raft certs renew" in text for text in logged_texts) == 1


async def test_a_client_reads_changed_files_and_keeps_good_ones(nodes):
    node, files = await nodes.alone(), nodes.issue("reader/x")
    tls = ClientTls(files)
    for content in (pem(nodes, "admin/x"), b"broken"):
        Path(files.certificate).write_bytes(content)
        assert b"entry" in await ask(await nodes.dial(node, tls), "GetEntry", index="1")


async def test_expiry_closes_clients_and_keeps_nodes(nodes, monkeypatch):
    """sc-U8."""
    a, b = await nodes.found("ab")
    client, forwarder = await nodes.dial(a, "reader/x"), await nodes.dial(a, b.tls)
    connected = a.components.network.counters.connected
    monkeypatch.setattr(node_side, "time", SimpleNamespace(time=lambda: time.time() + 4e7))
    a.tls.reload()
    await client.lost
    assert b"status" in await ask(forwarder, "Status", caller="peer/b")
    assert a.components.network.is_connected("b")
    assert a.components.network.counters.connected == connected


@pytest.mark.parametrize("blank", ["", "\ufeff\r\n", "# Who may do what.\n"])
async def test_an_emptied_access_file_keeps_the_former_rules(nodes, blank):
    nodes.set_access(blank)
    with pytest.raises(BadConfiguration, match="has no rules"):
        nodes.start("a")
    nodes.set_access("denied = []")
    node = await nodes.alone()
    for text, denied, error in [
        ('denied = ["writer/old"]', 1, False),
        (blank, 1, True),
        ("denied = []", 0, False),
    ]:
        nodes.set_access(text)
        node.tls.reload()
        assert len(node.tls._contexts.access.denied) == denied
        assert ("denied = []" in node.status()["tls"]["reload_error"]) is error
        assert [each["kind"] for each in node.status()["problems"]] == ["access-file"] * error
