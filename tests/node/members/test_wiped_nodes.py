"""A node without the cluster's state founds no cluster, answers no read, and counts for nothing."""

from __future__ import annotations

import re
import shutil

import pytest
from pytest_twisted import ensureDeferred
from twisted.internet.threads import deferToThread

from raft import RaftClient, errors
from raft.blocking import BlockingClient
from raft.core import member_edits
from tests.node.members.test_relocation import Site, original
from tests.node.members.test_relocation import root as root
from tests.node.running import outcome, until

pytestmark = pytest.mark.integration

LOCAL = {"consistency": "local"}


async def with_wiped_follower(root, monkeypatch):
    monkeypatch.setattr(member_edits, "CONNECT_SECONDS", 0.5)
    site = await original(root)
    id = site.others(await site.leader())[0].id
    await site.all[id].stopService()
    shutil.rmtree(root / "old" / id)
    node = site.start_all(id).all[id]
    await until(node.components.network.stale_refusal)
    return site, node, next(each for each in site.members if each.id == id)


@ensureDeferred
async def test_only_set_configuration_founds_a_cluster(root):
    site = Site(root / "new", root / "n", root / "n", "a").start_all(is_listed=False)
    node, (member,) = site.all["a"], site.members
    for change in (node.add(member, 1), node.add_learner(member, 1), node.replace("b", member, 1)):
        assert re.search("belongs to no cluster.*set_configuration", str(await outcome(change)))
    assert node.status()["members"] == []
    await node.set_configuration([member], 15)
    await site.stop()


@ensureDeferred
async def test_a_wiped_node_answers_no_local_read_and_clients_ask_another(root, monkeypatch):
    site, node, member = await with_wiped_follower(root, monkeypatch)
    assert "The cluster refuses" in str(await outcome(node.read(["get", "k"], **LOCAL)))
    endpoints = [member.client_address, *site.addresses]
    client = RaftClient(endpoints, spread_reads=True, timeout_seconds=15)
    assert {await client.read(["get", "k"], **LOCAL) for _ in range(20)} == {"paid"}
    await client.close()
    with BlockingClient(endpoints, timeout_seconds=15) as blocking:
        assert await deferToThread(blocking.read, ["get", "k"], **LOCAL) == "paid"
    await site.stop()


@ensureDeferred
async def test_one_refusal_does_not_stop_the_local_reads_of_a_node_with_a_leader(root, monkeypatch):
    site = await original(root)
    node = site.others(await site.leader())[0]
    assert await node.read(["get", "k"], consistency="linearizable") == "paid"
    monkeypatch.setattr(
        node.components.network, "stale_refusal", lambda: ("c", "it has run without it")
    )
    assert await node.read(["get", "k"], **LOCAL) == "paid"
    monkeypatch.undo()
    await site.stop()


@ensureDeferred
async def test_a_local_read_on_a_new_node_waits_for_the_state(root):
    site = await original(root, "a")
    new = Site(root / "new", root / "n", root / "n", "b").start_all(is_listed=False)
    error = await outcome(new.all["b"].read(["get", "k"], 0.2, **LOCAL))
    assert "has not had the cluster's state yet" in str(error)
    client = RaftClient(new.addresses, spread_reads=True, timeout_seconds=0.5)
    assert isinstance(await outcome(client.read(["get", "k"], **LOCAL)), errors.Timeout)
    await client.close()
    reading = new.all["b"].read(["get", "k"], 15, **LOCAL)
    await site.all["a"].add_learner(new.members[0], 15)
    assert await reading == "paid"
    await new.stop()
    await site.stop()


@ensureDeferred
async def test_a_node_that_restarts_alone_still_answers_local_reads(root):
    await (await original(root)).stop()
    site = Site(root / "old", root / "o", root / "o").start_all("b")
    assert await site.all["b"].read(["get", "k"], **LOCAL) == "paid"
    await site.stop()


@ensureDeferred
async def test_a_removed_node_answers_them_after_a_restart_too(root):
    site = await original(root)
    leader = await site.leader()
    node = site.others(leader)[0]
    await leader.remove(node.id, 15)
    await until(lambda: node.replica.configuration.member(node.id) is None)
    await node.stopService()
    assert await site.start_all(node.id).all[node.id].read(["get", "k"], **LOCAL) == "paid"
    await site.stop()


@ensureDeferred
async def test_adding_a_wiped_member_again_fails_until_it_is_removed(root, monkeypatch):
    site, node, member = await with_wiped_follower(root, monkeypatch)
    leader = await site.leader()
    client = RaftClient(leader.leader_address(), timeout_seconds=15)
    for caller in (client, leader):
        error = await outcome(caller.add(member, 15))
        assert isinstance(error, errors.BadConfiguration)
        assert "Remove it first, and then add it again" in str(error)
    await node.stopService()
    await until(lambda: not leader.components.network.refusal_of(member.id), 30)
    # A member that is merely down may be added again.
    await client.add(member, 15)
    await client.close()
    await site.stop()
