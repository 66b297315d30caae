"""Who may ask what: directly, through a follower, and item by item."""

from __future__ import annotations

import hmac

import pytest
from twisted.internet.defer import DeferredList

from raft.codec import PLAIN
from raft.errors import NotAppended, PeerRefused, Unauthorized
from raft.machines.kv import KeyValueStore
from raft.numbering import SessionCall
from raft.security.access import AccessRules, hashed
from raft.security.names import Principal
from raft.transport.commands import MESSAGES, QUESTIONS, Hello, Question
from tests.node.running import outcome, until
from tests.security.secured import SECONDS, ask
from tests.security.tokens import TOKEN, TOKENS

pytestmark = [pytest.mark.integration, pytest.mark.deadline(60)]

ASKED = [each for each in QUESTIONS if each is not Hello]
ORDER = ["reader", "writer", "admin"]
SET, DELETE = PLAIN.encode(["set", "k", 1]), PLAIN.encode(["delete", "k"])
MS = int(SECONDS * 1000)


class Guarded(KeyValueStore):
    def role_of(self, command):
        return "admin" if command[0] == "delete" else "writer"


async def pair_that_forwards(nodes):
    both = [nodes.start(id, Guarded(), forward=True) for id in "ab"]
    await both[0].set_configuration([nodes.member(each) for each in both], SECONDS)
    leader = await nodes.leader()
    (follower,) = nodes.others(leader)
    await until(follower.leader_address)
    return leader, follower


def test_every_command_names_its_role():
    declared = {each for each in Question.__subclasses__() if each.__module__.startswith("raft.")}
    assert declared == set(QUESTIONS)
    assert [each for each in ASKED if vars(each).get("role") not in ORDER] == []
    assert [each for each in ASKED if each.changes and each.role == "reader"] == []


async def test_each_question_needs_its_role(nodes):
    nodes.set_access(TOKENS)
    node = await nodes.alone()
    passed_on = await nodes.dial(node, node.tls)
    for rank, role in enumerate([*ORDER, "peer"]):
        direct = await nodes.dial(node, f"{role}/a")
        for request in ASKED:
            name, is_refused = request.__name__, ORDER.index(request.role) > rank
            for answer in await ask(direct, name), await ask(passed_on, name, caller=f"{role}/a"):
                assert isinstance(answer, Unauthorized) is is_refused, (role, name, answer)
    for request in ASKED:
        for nobody in (nodes.nameless, None):
            connection = await nodes.connect(node.client_port, nobody)
            assert isinstance(await ask(connection, request.__name__), PeerRefused)
    assert node.status()["tls"]["unauthorized"]["Write"] == 2
    for message in MESSAGES:
        assert message.role == "peer"
        assert "does not know" in str(await ask(direct, message.__name__, term="9"))


async def test_a_client_is_told_the_missing_role_and_does_not_repeat(nodes):
    node, reader = await nodes.alone(), nodes.client("reader/app")
    with pytest.raises(Unauthorized, match="needs the role writer; reader/app has reader"):
        await reader.write(["set", "k", 1])
    assert await reader.read(["get", "k"]) is None
    assert sum(node.status()["tls"]["unauthorized"].values()) <= 2


async def test_a_writer_changes_no_members(nodes):
    node = await nodes.alone()
    writer, admin = nodes.client("writer/x"), nodes.client("admin/x")
    member = nodes.member(nodes.start("b"))
    with pytest.raises(Unauthorized):
        await writer.set_configuration([member])
    assert len(node.status()["members"]) == 1
    await admin.set_configuration([member])
    assert len(node.status()["members"]) == 2


async def test_a_batch_is_judged_item_by_item(nodes):
    for node in await pair_that_forwards(nodes):
        writer, admin = await nodes.dial(node, "writer/x"), await nodes.dial(node, "admin/x")
        session = SessionCall((await writer.open_session(bytes(8), MS)).id, 1, 1)
        for call in (None, session):
            results = await writer.write_batch([SET, DELETE, PLAIN.encode(7)], MS, session=call)
            assert [isinstance(each, Unauthorized) for each in results] == [False, True, True]
        assert isinstance((await writer.write_batch([DELETE], MS))[0], Unauthorized)
        assert await node.read(["get", "k"], SECONDS, consistency="linearizable") == 1
        await admin.write_batch([DELETE], MS)
        assert await node.read(["get", "k"], SECONDS, consistency="linearizable") is None
        # The node's own process is no client.
        await node.write_once(["delete", "k"], SECONDS)
    client = nodes.client("writer/x")
    writes = [client.write(each) for each in (["set", "k", 1], ["delete", "k"], ["set", "k", 2])]
    assert [ok for ok, _ in await DeferredList(writes, consumeErrors=True)] == [True, False, True]


async def test_only_a_member_names_a_caller_and_it_must(nodes):
    node = await nodes.alone()
    for name in ("reader/x", "admin/x"):
        client = await nodes.connect(node.client_port, nodes.issue(name))
        for _ in range(2):
            answer = await ask(client, "Status", forwards="True", caller="admin/y")
            assert isinstance(answer, Unauthorized)
    assert isinstance(await ask(await nodes.dial(node, node.tls), "Status"), Unauthorized)


async def test_the_leader_judges_a_forwarded_caller_again(nodes):
    leader, follower = await pair_that_forwards(nodes)
    writer = await nodes.dial(follower, "writer/x")
    session = (await writer.open_session(bytes(8), MS)).id
    follower.tls.stop()
    (nodes.path / "access.toml").write_text('denied = ["writer/x"]')
    leader.tls.reload()
    for asked in (
        *(writer.write_batch([SET], MS), writer.open_session(bytes(8), MS)),
        *(writer.keep_sessions([session], MS), writer.close_sessions([session], MS)),
    ):
        assert "writer/x is denied" in str(await outcome(asked))


async def test_nobody_uses_the_session_of_another(nodes):
    both = await pair_that_forwards(nodes)
    for opener, node in (both, both[::-1]):
        id = (await (await nodes.dial(opener, "writer/x")).open_session(bytes(8), MS)).id
        for name in ("writer/y", "admin/x", "writer/x"):
            to = await nodes.dial(node, name)
            answers = [
                await outcome(to.write_batch([SET], MS, session=SessionCall(id, 1, 1))),
                await outcome(to.write_batch([SET], MS, session=SessionCall(id, 1, 1))),
                await outcome(to.keep_sessions([id], MS)),
                await outcome(to.close_sessions([id], MS)),
            ]
            assert {isinstance(each, Unauthorized) for each in answers} == {name != "writer/x"}
        assert answers[2:] == [[True], [True]]


async def test_the_certificate_of_a_removed_member_is_no_admin(nodes, logged_texts):
    leader, follower = await pair_that_forwards(nodes)
    name = f"peer/{follower.id}"
    direct, passing = await nodes.dial(leader, name), await nodes.dial(leader, follower.tls)
    assert b"status" in await ask(direct, "Status")
    leader.tls.stop()
    await leader.set_configuration([nodes.member(leader)], SECONDS, replace=True)
    assert isinstance(await ask(direct, "Status"), Unauthorized)
    assert isinstance(await ask(passing, "Status", caller="admin/x"), NotAppended)
    with pytest.raises(PeerRefused, match="not a member"):
        await nodes.dial(leader, name)


async def test_a_denied_name_loses_its_connections(nodes):
    a, b = await nodes.found("ab")
    old, other = await nodes.dial(a, "writer/old"), await nodes.dial(a, "writer/new")
    nodes.set_access('denied = ["writer/old", "peer/b"]')
    await old.lost
    await until(
        lambda: (
            not (a.components.network.is_connected("b") or b.components.network.is_connected("a"))
        )
    )
    assert b"status" in await ask(other, "Status")
    with pytest.raises(PeerRefused, match="denied"):
        await nodes.dial(a, "writer/old")


async def test_a_token_gives_its_role_until_it_is_taken_out(nodes, logged_texts):
    nodes.set_access(TOKENS)
    node = await nodes.alone()
    connection = await nodes.dial(node, nodes.nameless, TOKEN)
    await connection.write_batch([PLAIN.encode(["set", "k", bytes(100_000)])], MS)
    assert isinstance(await ask(connection, "GetEntry"), Unauthorized)
    with pytest.raises(PeerRefused, match="token is not in") as refusal:
        await nodes.dial(node, nodes.nameless, TOKEN + "x")
    nodes.set_access(f'[tokens]\n"writer/ci" = "{TOKEN}"')
    said = f"{refusal.value} {node.status()} {logged_texts}"
    assert "not the token itself" in said
    assert TOKEN not in said
    nodes.set_access("[tokens]")
    await connection.lost


def test_all_hashes_are_compared_in_constant_time(monkeypatch):
    compared = []
    monkeypatch.setattr(hmac, "compare_digest", lambda a, b: compared.append(a) or a == b)
    tokens = tuple((hashed(id.encode()), Principal("demo", "reader", id)) for id in "abc")
    assert AccessRules(tokens).bearer(hashed(b"a")).id == "a"
    assert len(compared) == 3
