"""The schema of a replicated class, as the log and snapshots hold it: JSON of these structs.

Queries are not in it, because they are never replayed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec import Struct

from raft.objects.earlier.specs import Field, TypeSpec

FORMAT: Final = 2
"""The format also decides how commands behave; see `raft.objects.earlier.format_1`."""


class Signature(Struct, frozen=True):
    """A command: its arguments as a record, and its result."""

    arguments: TypeSpec
    result: TypeSpec


class Schema(Struct, frozen=True, omit_defaults=True):
    """All that decides how a log replays, except for the bodies of the methods.

    `migrations` are the versions for which the class has one. `retired` are the fields that its
    code still has, although they are not in `state`.
    """

    format: int
    version: int
    state: dict[str, Field]
    commands: dict[str, Signature]
    refusals: dict[str, TypeSpec]
    migrations: tuple[int, ...] = ()
    retired: tuple[str, ...] = ()

    def encode(self) -> bytes:
        """Return the schema as JSON with sorted keys, so that equal schemas give equal bytes."""
        return msgspec.json.encode(self, order="sorted")

    @classmethod
    def decode(cls, content: bytes) -> Schema:
        """Return the schema in `content`."""
        return msgspec.json.decode(content, type=cls)

    def specs(self) -> Iterator[TypeSpec]:
        """Yield all specs in the schema."""
        specs = [*(each.spec for each in self.state.values()), *self.refusals.values()]
        specs += [it for each in self.commands.values() for it in (each.arguments, each.result)]
        return (spec for each in specs for spec in each.walk())

    def without(self, names: frozenset[str]) -> Schema:
        """Return the schema without some fields, commands and refusals."""
        state, commands, refusals = self.state, self.commands, self.refusals
        return Schema(
            self.format,
            self.version,
            {name: each for name, each in state.items() if name not in names},
            {name: each for name, each in commands.items() if name not in names},
            {name: each for name, each in refusals.items() if name not in names},
            self.migrations,
            tuple(sorted(state.keys() & names)),
        )
