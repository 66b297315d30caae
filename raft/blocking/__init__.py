"""A client for scripts and programs without Twisted: each call waits for its answer.

    with BlockingClient(["127.0.0.1:8001", "127.0.0.1:8002"]) as client:
        client.write(["set", "a", 1])

`sockets` connects, `channel` asks one node, `walk` goes from node to node, and `client` has the
public calls. None of them imports Twisted.
"""

from __future__ import annotations

from raft.blocking.client import BlockingClient

__all__ = ["BlockingClient"]
