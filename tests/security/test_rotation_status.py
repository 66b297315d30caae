"""The status of every node shows how far a change of the CA has come on each member."""

from __future__ import annotations

import shutil

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from raft.cli.all_nodes import Row
from raft.cli.status import _print_authorities
from raft.security.authority import Authority
from raft.security.private_files import write_private
from tests.node.running import until
from tests.security.secured import SecuredNodes


@pytest.fixture
def secured(tmp_path):
    made = SecuredNodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_forgotten_node_is_seen_before_the_last_step_and_named_after(secured, capsys):
    a, b, c = await secured.found()
    c.tls.stop()
    old, new = secured.authority, Authority.new("demo")
    old_name, new_name = (each.certificate.subject.rfc4514_string() for each in (old, new))

    def install(nodes, *trusted):
        write_private(secured.path / "authorities.pem", b"".join(it.public_pem for it in trusted))
        for node in nodes:
            node.tls.reload()

    def signers():
        rows = a.status()["members"]
        return [each["signed_by"] and each["signed_by"][0]["name"] for each in rows]

    install([a, b, c], new, old)
    for node in (a, b):
        shutil.copy(
            secured.issue(f"peer/{node.id}", by=new).certificate, node.settings.tls.certificate
        )
        node.tls.reload()
    await until(lambda: signers() == [new_name, new_name, old_name])
    # The signer of c is the same as before, so it does not show that c's new report has arrived.
    await until(lambda: all(len(each["trusts"]) == 2 for each in a.status()["members"]))
    _print_authorities([Row("a:1", "a", a.status())])
    printed = " ".join(capsys.readouterr().out.split())
    assert f"a, b: signed by {new_name}" in printed
    assert f"c: signed by {old_name}" in printed
    assert "authority" not in [each["kind"] for each in a.status()["problems"]]
    install([a, b], new)
    await until(
        lambda: ("authority", "c") in [(it["kind"], it["node"]) for it in b.status()["problems"]]
    )
    assert [each["name"] for each in a.status()["tls"]["trusts"]] == [new_name]
