"""A `Durable` class behind TLS and HTTP: its routes, its roles, and who has changed its data."""

import enum
from collections import deque
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from itertools import product

import jsonschema_rs
import pytest
from pydantic import BaseModel
from twisted.internet.threads import deferToThread

from raft import RaftClient
from raft.blocking import BlockingClient
from raft.cli import main as cli
from raft.coordination import Coordination
from raft.errors import BadConfiguration, Unauthorized
from raft.objects import BlockingProxy, DeferredProxy, Durable, Refusal, Table, command, query
from raft.security.keys import Keyring
from raft.transport.ports import address_of
from tests.node.running import LOOPBACK, until
from tests.ops.json_api import post

pytestmark = [pytest.mark.integration, pytest.mark.deadline(60)]


class Tier(enum.Enum):
    BOX = "box"


class Card(BaseModel):
    number: str


@dataclass
class Voucher:
    amount: Decimal


@dataclass
class Order:
    at: datetime
    paid: Card | Voucher
    tier: Tier = Tier.BOX
    blob: bytes = b""
    lines: dict[int, tuple[str, float]] = field(default_factory=dict)
    recent: deque[int] = field(default_factory=deque)
    parent: "Order | None" = None


@dataclass
class Taken(Refusal):
    seat: str


class Hall(Durable):
    orders: Table[str, Order]

    @command
    def book(self, seat: str, order: Order) -> Order:
        """Book a seat."""
        if seat in self.orders:
            raise Taken(seat)
        self.orders[seat] = order
        return order

    @command
    def clear(self) -> None:
        self.orders.clear()

    @query
    def find(self, seat: str) -> Order | None:
        return self.orders.get(seat)

    def role_of(self, command):
        return "admin" if command[0] == "clear" else "writer"


GIVEN = {
    "at": "2030-01-02T03:04:05+01:00",
    "paid": {"amount": "1.50", "$type": "Voucher"},
    "blob": "/wA=",
    "lines": {"1": ["tea", 0.5]},
    "recent": [None, [1]],
}
STORED = {**GIVEN, "tier": "box", "parent": None}


async def test_its_methods_are_routes_that_the_document_describes(nodes):
    node = await nodes.alone(machine=Hall(), http_endpoint=LOOPBACK, http_api=True)

    def call(name, body, who="writer/x"):
        return post(node, f"/v1/methods/{name}", body, context=nodes.standard_context(who))

    body = {"seat": "A1", "order": GIVEN}
    assert await call("book", body) == (200, {"result": STORED})
    assert await call("find", {"seat": "A1"}, "reader/x") == (200, {"result": STORED})
    status, answer = await call("book", body)
    assert (status, answer["reason"], answer["fields"]) == (409, "Taken", {"seat": "A1"})
    status, answer = await call("book", {"seat": "A2", "order": {**GIVEN, "teir": "box"}})
    assert (status, "has no field teir" in answer["message"]) == (400, True)
    assert [(await call("clear", {}, who))[0] for who in ("writer/x", "admin/x")] == [403, 200]

    context = nodes.standard_context("reader/x")
    _, document = await post(node, "/v1/openapi.json", method="GET", context=context)
    operation = document["paths"]["/v1/methods/book"]["post"]
    assert operation["summary"] == "Book a seat."
    for part, good, bad in (
        (operation["requestBody"], body, {**body, "order": {**GIVEN, "paid": {"amount": "1"}}}),
        (operation["responses"]["200"], {"result": STORED}, {"result": {**STORED, "tier": "x"}}),
    ):
        schema = part["content"]["application/json"]["schema"]
        validator = jsonschema_rs.validator_for({**schema, "components": document["components"]})
        assert (validator.is_valid(good), validator.is_valid(bad)) == (True, False)


async def test_only_an_admin_sees_and_changes_data_and_is_named(nodes, logged_texts):
    await nodes.alone(machine=Hall())
    writer, admin = nodes.client("writer/x"), nodes.client("admin/ada")
    order = '{"at": "2030-01-02T03:04:05Z", "paid": {"number": "4711"}}'
    for words in (["tables"], ["set", "orders", "A1", order]):
        with pytest.raises(Unauthorized):
            await writer.write(["$data", *words])
        await admin.write(["$data", *words])
    assert "admin/ada has used raft data to set the row 'A1' of 'orders'" in logged_texts
    await writer.close()
    await admin.close()


async def test_only_an_admin_sees_the_text_of_a_jobs_error(nodes):
    node = await nodes.alone(machine=Hall(), http_endpoint=LOOPBACK, http_api=True)
    writer, admin = nodes.client("writer/x"), nodes.client("admin/ada")
    async with Coordination(writer) as coordination:
        await (queue := coordination.queue("sms")).put(1, attempts=1)
        with pytest.raises(OSError, match="secret"):
            async with queue.get():
                raise OSError(
                    "503 for 'https://me:se/cret@example.org/secret#secret', url: /b?k=secret"
                )
    query = ["failed", "sms", 9, 0, True]
    text = "OSError: 503 for 'https://example.org/...', url: /b?..."
    assert [(await each.read(query))[0][2] for each in (writer, admin)] == ["OSError", text]
    for who, expected in ("reader/x", "OSError"), ("admin/x", text):
        context = nodes.standard_context(who)
        _, answer = await post(node, "/v1/read", query, context=context)
        assert answer["result"][0][2] == expected
    await writer.close()
    await admin.close()


class RemoteHall(DeferredProxy, Hall): ...


async def test_an_embedded_node_encrypts_its_rows_and_reads_them_again(nodes, tmp_path):
    assert cli.run(["keys", "new", str(tmp_path / "data.keys")]) == 0
    keys = Keyring.from_file(tmp_path / "data.keys")
    node = await nodes.alone(machine=Hall(), keys=keys)
    order = Order(datetime.fromisoformat(GIVEN["at"]), Card(number="the secret"))
    await RemoteHall(node).book("in the snapshot", order)
    await node.take_snapshot()
    await RemoteHall(node).book("in the log", order)
    await node.stopService()
    stored = [each.read_bytes() for each in (nodes.path / "a").iterdir() if each.is_file()]
    assert {b"the secret" in each for each in stored} == {False}
    await (node := nodes.start("a", Hall(), keys=keys)).when_leader()
    for seat in ("in the snapshot", "in the log"):
        assert await RemoteHall(node).find(seat) == order


class RenamedHall(Durable, renamed={"erase": "clear"}):
    orders: Table[str, Order]
    role_of = Hall.role_of

    @command
    def erase(self) -> None:
        self.orders.clear()


async def test_a_writer_cannot_run_a_renamed_command_through_any_node(nodes):
    options = {"http_endpoint": LOOPBACK, "http_api": True, "forward": True}
    leader = await nodes.alone(machine=RenamedHall(), **options)
    older = nodes.start("b", Hall(), **options)
    await leader.add_learner(nodes.member(older))
    await until(lambda: older.status()["leader"] == "a")
    context = nodes.standard_context("writer/x")
    for node, name in product((leader, older), ("clear", "erase")):
        client = RaftClient([address_of(node.client_port)], tls=nodes.issue("writer/x"))
        for words in ([name], [name, {}], [name, {}, {"if": [], "then": []}]):
            with pytest.raises(Unauthorized):
                await client.write(words)
            status, answer = await post(node, "/v1/write", words, context=context)
            is_unknown = (node, name) == (older, "erase")
            expected = (409, "unknown-command") if is_unknown else (403, None)
            assert (status, answer.get("reason")) == expected
        await client.close()
    assert (await post(leader, "/v1/methods/erase", {}, context=context))[0] == 403
    assert (await post(older, "/v1/write", ["set", "a", 1], context=context))[0] == 200
    context = nodes.standard_context("admin/x")
    assert (await post(older, "/v1/write", ["erase"], context=context))[0] == 200


class Keys(Durable):
    @query
    def check(self) -> int:
        return 0

    @query
    def clear(self) -> int:
        return 0

    role_of = Hall.role_of


class CountingKeys(Keys):
    uses: int = 0

    @command
    def check(self) -> int:
        self.uses += 1
        return self.uses

    @command
    def clear(self) -> int:
        self.uses = 0
        return 0


class RemoteKeys(DeferredProxy, Keys): ...


class BlockingKeys(BlockingProxy, Keys): ...


async def test_a_query_that_has_become_a_command_needs_the_role_of_that_command(nodes):
    options = {"http_endpoint": LOOPBACK, "http_api": True, "forward": True}
    leader = await nodes.alone(machine=CountingKeys(), **options)
    reader, writer = (RemoteKeys(nodes.client(each)) for each in ("reader/x", "writer/x"))
    for call in reader.check, writer.clear:
        with pytest.raises(Unauthorized, match=r"\(\) is a command in the nodes' release"):
            await call()
    assert [await writer.check(), await RemoteKeys(leader).check()] == [1, 2]

    def with_saved_session():
        with BlockingClient([address_of(leader.client_port)], tls=nodes.issue("writer/x")) as it:
            return it.open_session(), BlockingKeys(it).check(), it.session

    before, uses, after = await deferToThread(with_saved_session)
    assert (uses, after) == (3, before)

    older = nodes.start("b", Keys(), **options)
    await leader.add_learner(nodes.member(older))
    await until(lambda: older.status()["leader"] == "a")
    client = RaftClient([address_of(older.client_port)], tls=nodes.issue("writer/x"))
    with pytest.raises(Unauthorized):
        await client.write(["clear"])
    await client.close()
    _, answer = await post(
        older, "/v1/write", ["clear"], context=nodes.standard_context("writer/x")
    )
    assert answer["reason"] == "unknown-command"
    assert await writer.check() == 4


def test_a_key_command_in_one_string_is_named_whole():
    with pytest.raises(BadConfiguration, match="the key command cat keys cannot be run"):
        Keyring.from_command("cat keys")
