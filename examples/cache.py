"""A cache of the key-value store on each host, for asyncio; docs/howto/embed.md explains it."""

from __future__ import annotations

from typing import Any

from raft.aio import AsyncNode


class Cache:
    def __init__(self, node: AsyncNode) -> None:
        self.node = node
        self.entries: dict[str, list[Any]] = {}  # [value], or [] while it is being read
        node.service.observe_commands(self.applied, lambda *_: self.entries.clear())

    def applied(self, index: int, command: Any, result: Any) -> None:
        self.entries.pop(command[1], None)

    async def get(self, key: str) -> Any:
        if entry := self.entries.get(key):
            return entry[0]
        # The entry comes first, so that a change during the read removes it.
        entry = self.entries[key] = []
        entry.append(await self.node.read(["get", key]))
        return entry[0]

    async def set(self, key: str, value: object) -> None:
        try:
            await self.node.write(["set", key, value])
        finally:
            self.entries.pop(key, None)  # This node may hear of the write only later.
