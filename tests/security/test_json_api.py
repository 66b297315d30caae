"""The JSON API of a node with TLS asks what the port for clients asks, also on loopback."""

from __future__ import annotations

import pytest

from raft.coordination import CoordinationMachine
from tests.node.running import LOOPBACK
from tests.ops.json_api import post
from tests.security.tokens import TOKEN, TOKENS

pytestmark = [pytest.mark.integration, pytest.mark.deadline(60)]

API = {"http_endpoint": LOOPBACK, "http_api": True}
SET, GET = ["set", "a", 1], ["get", "a"]


async def test_callers_need_a_name_and_a_role(nodes):
    nodes.set_access(f'denied = ["writer/gone"]\n{TOKENS}')
    await nodes.found("ab", **API)
    node, bearer = nodes.all["b"], {"Authorization": f"Bearer {TOKEN}"}
    assert (await post(node, "/status", method="GET"))[0] == 200
    for name, headers, statuses in [
        (None, {}, [401, 401, 401, 401]),
        (None, bearer, [401, 401, 401, 401]),
        ("", {}, [401, 401, 401, 401]),
        ("", {"Authorization": "Bearer wrong"}, [401, 401, 401, 401]),
        ("writer/gone", {}, [401, 401, 401, 401]),
        ("reader/x", {}, [403, 403, 200, 200]),
        ("writer/x", {}, [200, 200, 200, 200]),
        ("", bearer, [200, 200, 200, 200]),
    ]:
        named = {"context": None if name is None else nodes.standard_context(name), **headers}
        answers = [
            await post(node, "/v1/write", SET, **named),
            await post(node, "/v1/sessions", {}, **named),
            await post(node, "/v1/read", GET, **named),
            await post(node, "/v1/openapi.json", method="GET", **named),
        ]
        assert [status for status, _ in answers] == statuses, (name, answers)
    assert node.tls.unauthorized == {"HTTP": 20, "Write": 1, "OpenSession": 1}


async def test_a_session_is_its_opener_s(nodes):
    await nodes.found("ab", **API)
    own, other = (nodes.standard_context(name) for name in ("writer/x", "writer/y"))
    for node in nodes.all.values():
        _, answer = await post(node, "/v1/sessions", {}, context=own)
        session = {"session": answer["result"]["session"]}
        path = f"/v1/write?session={session['session']}&sequence=1"
        for context, status in ((other, 403), (own, 200)):
            assert (await post(node, path, SET, context=context))[0] == status
            assert (await post(node, "/v1/sessions/close", session, context=context))[0] == status


async def test_the_machine_decides_which_commands_need_an_admin(nodes):
    node = await nodes.alone(machine=CoordinationMachine(), **API)
    for name, is_refused in (("writer/x", True), ("admin/x", False)):
        status, _ = await post(
            node, "/v1/write", ["revoke", 1], context=nodes.standard_context(name)
        )
        assert (status == 403) is is_refused
