"""A node neither leaves data in plain text under its keys, nor opens a socket to all users."""

import errno
import os
import tempfile

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from raft import Keyring, RaftClient
from raft.errors import BadConfiguration, ConfigurationAbandoned
from raft.machines.sqlite import SQLiteDatabase
from raft.storage.directory import rewriting
from raft.storage.files import RealFiles
from raft.transport.ports import address_of
from tests.node.running import Nodes, until

pytestmark = pytest.mark.integration
KEYS = Keyring((bytes(range(32)),))


@pytest.fixture
def plain(tmp_path):
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


@pytest.mark.parametrize("is_full", [False, True])
@pytest_twisted.ensureDeferred
async def test_a_start_encrypts_earlier_files_or_reports_them(plain, is_full, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    (node,) = await plain.found("a")
    await node.write(["set", "in the snapshot", "4111-1111"])
    await node.take_snapshot()
    await node.write(["set", "in the log", "4111-1111"])
    addresses = plain.fixed(node)
    await node.stopService()
    if is_full:
        monkeypatch.setattr(rewriting, "write_all", fail)
    node = plain.start("a", keys=KEYS, **addresses)
    await node.when_ready()
    assert await node.read(["count"]) == 2
    files = [each for each in (plain.path / "a").iterdir() if each.is_file()]
    assert any(b"4111-1111" in each.read_bytes() for each in files) is is_full
    assert any(each["kind"] == "plain-files" for each in node.status()["problems"]) is is_full


def test_a_state_machine_on_disk_needs_an_encrypted_volume(plain):
    with pytest.raises(BadConfiguration, match="volume_is_encrypted = true"):
        plain.start("a", SQLiteDatabase(plain.path / "db"), keys=KEYS)
    assert plain.start("a", SQLiteDatabase(plain.path / "db"), keys=KEYS, volume_is_encrypted=True)


@pytest.mark.parametrize("port", ["peer_endpoint", "client_endpoint", "http_endpoint"])
@pytest_twisted.ensureDeferred
async def test_a_socket_that_all_users_reach_needs_a_mode(plain, port):
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o711)
        path, more = f"{directory}/socket", {"http_api": port == "http_endpoint"}
        with pytest.raises(BadConfiguration, match="mode=600"):
            plain.start("a", **{port: f"unix:{path}"}, **more)
        node = plain.start("b", **{port: f"unix:{path}:mode=660"}, **more)
        assert os.stat(path).st_mode & 0o777 == 0o660
        await node.stopService()


def has_secret(directory):
    return any(b"4111" in each.read_bytes() for each in directory.iterdir() if each.is_file())


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_a_node_without_keys_joins_an_encrypting_cluster_only_on_request(plain):
    (first,) = await plain.found("a", keys=KEYS)
    await first.write(["set", "card", "4111"])
    with pytest.raises(ConfigurationAbandoned, match="b would store it as plain text"):
        await first.add(plain.member(plain.start("b")))
    await first.add_learner(plain.member(plain.start("c")))
    await until(lambda: "refused" in [each["kind"] for each in first.status()["problems"]])
    assert not has_secret(plain.path / "b")
    assert not has_secret(plain.path / "c")
    await first.add(plain.member(plain.start("d", keys=Keyring(encrypts=False))))
    assert ("unencrypted", "d") in [(it["kind"], it["node"]) for it in first.status()["problems"]]


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_a_plain_member_stays_and_writes_no_plain_backup(plain):
    first, second = await plain.found("ab")
    addresses = plain.fixed(first)
    await first.stopService()
    await plain.start("a", keys=KEYS, **addresses).when_ready()
    await second.when_ready()
    path, client = plain.path / "backup", RaftClient([address_of(second.client_port)])
    try:
        for caller in (second, client):
            with pytest.raises(BadConfiguration, match="the cluster encrypts its data"):
                await caller.backup(str(path))
        assert not path.exists()
        assert not (await client.backup(str(path), plain=True)).key_id
    finally:
        await client.close()


@pytest_twisted.ensureDeferred
async def test_the_status_has_the_keys_that_the_files_need(plain):
    (node,) = await plain.found("a", keys=KEYS)
    await node.take_snapshot()
    addresses, both = plain.fixed(node), Keyring((bytes(32), *KEYS.keys))
    await node.stopService()
    node = plain.start("a", keys=both, **addresses)
    for _ in range(2):
        assert node.status()["needed_keys"] == sorted([both.writing_id, KEYS.writing_id])
    incarnation = int(node.identity.incarnation, 16)
    await node.stopService()
    rewriting.rewrite(RealFiles(both), str(plain.path / "a"), incarnation)
    assert plain.start("a", keys=both, **addresses).status()["needed_keys"] == [both.writing_id]
