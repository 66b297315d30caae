"""Incidents of certificates and CAs."""

import shutil
import signal
import time

from raft.blocking import BlockingClient
from raft.security.authority import Authority
from raft.security.client_expiry import IN_USE_SECONDS
from raft.security.names import Principal
from tests.integration.incidents.scene import runs, until


def issue_an_old_certificate(scene, name, file, seconds_left):
    authority, holder = (
        Authority.read(scene.path / "tls/authority.pem"),
        Principal.named("orders", name),
    )
    old = authority.issue(holder, ["127.0.0.1"], seconds_left / 86_400, -300)
    (scene.path / "tls" / file).write_bytes(old)


@runs("certs renew")
def a_certificate_expires(scene):
    issue_an_old_certificate(scene, "peer/node3", "node3.pem", 3600)
    scene.nodes["node3"].signal(signal.SIGHUP)
    assert "node3.pem" in scene.follow(scene.remedy("expires")["raft certs renew"])


@runs("certs renew")
def certificates_have_expired(scene):
    for ids in ["node3"], [*scene.nodes]:
        for id in ids:
            issue_an_old_certificate(scene, f"peer/{id}", f"{id}.pem", 5)
            scene.nodes[id].signal(signal.SIGHUP)
        until(lambda ids=ids: len(scene.all_of("expired")) == len(ids), scene.report)
        assert "node3.pem" in scene.follow(scene.remedy("expired")["raft certs renew"])
        scene.is_well()


@runs("certs renew")
def the_certificate_of_a_client_expires(scene):
    def start_the_client():
        client = BlockingClient(
            scene.cluster.addresses, tls=scene.cluster.credentials("writer"), timeout_seconds=30
        )
        client.write("hello")
        return client

    issue_an_old_certificate(scene, "writer/shop", "writer.pem", 3600)
    with start_the_client():
        assert scene.problem("client-expires")["node"] == "writer/shop"
        assert "writer.pem" in scene.follow(scene.remedy("client-expires")["raft certs renew"])
    with start_the_client():
        # For so long, a node assumes that another process still has the old certificate.
        time.sleep(IN_USE_SECONDS)
        scene.is_over("client-expires")


@runs("certs show")
def a_node_misses_a_new_authority(scene):
    tls, stale = scene.path / "tls", scene.path / "stale"
    shutil.copytree(tls, stale)
    scene.stop("node3")
    scene.edit("node3", "tls/", "stale/")
    scene.nodes["node3"].start()
    scene.raft("member can-stop node2 --wait 60")
    scene.raft("certs rollover .")
    # The admin keeps a certificate that node3 accepts, and node3 keeps its connections.
    scene.raft("certs renew .")
    shutil.copy(stale / "admin.pem", tls)
    scene.placeholders["FILE"] = "stale/node3.pem"
    assert "signed by" in scene.follow(scene.remedy("authority")["raft certs show"])
    shutil.copytree(tls, stale, dirs_exist_ok=True)
