"""Requests to the JSON API, as a program in another language makes them."""

from __future__ import annotations

import contextlib
import http.client
import json

from twisted.internet.threads import deferToThread


def ask(port, path, body=None, *, context=None, method="POST", **headers):
    """Return the status and the decoded answer; a body of bytes is sent as it is."""
    kind = http.client.HTTPSConnection if context else http.client.HTTPConnection
    more = {"context": context} if context else {}
    content = body if isinstance(body, bytes | None) else json.dumps(body).encode()
    named = {"Content-Type": "application/json"} | {
        name.replace("_", "-"): value for name, value in headers.items()
    }
    with contextlib.closing(kind("127.0.0.1", port, timeout=30, **more)) as connection:
        connection.request(method, path, content, named)
        with connection.getresponse() as response:
            answer = response.read()
            assert not [name for name, _ in response.getheaders() if "Access-Control" in name]
            is_json = response.getheader("Content-Type") == "application/json"
            return response.status, json.loads(answer) if is_json else answer.decode()


def post(node, *arguments, **named):
    return deferToThread(ask, node.ops.port.getHost().port, *arguments, **named)
