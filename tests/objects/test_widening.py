"""Until the switch, code with wider types gives exactly the outcomes of the former code."""

from __future__ import annotations

import pytest

from raft.codec import PLAIN
from raft.formats import records
from raft.interfaces import IStateMachine
from raft.objects.schema import Schema
from raft.replica import Replica, schemas
from tests.objects.loading import load

SOURCE = """
from msgspec import Meta
Kind = {kind}
class Letter(enum.Enum):
    A = "a"
VALUES = [None, "a", "long", Letter.A, 1, 50, 1.5, True, 1 << 70, "\\ud800", object()]
@frozen
class Row:
    part: Kind
@define
class Sorry(Refusal):
    part: Kind
@define
class App(Coordinated):
    rows: Table[int, Kind] = Factory(Table)
    records: Table[int, Row] = Factory(Table)
    keys: Table[{key}, int] = Factory(Table)
    parts: tuple[Kind, ...] = ()
    @command
    def row(self, at: int) -> None: self.rows[at] = VALUES[at]
    @command
    def record(self, at: int) -> None: self.records[at] = Row(VALUES[at])
    @command
    def key(self, at: int) -> None: self.keys[VALUES[at]] = at
    @command
    def assign(self, at: int) -> None: self.parts = (VALUES[at],)
    @command
    def result(self, at: int) -> Kind: return VALUES[at]
    @command
    def refuse(self, at: int) -> None: raise Sorry(VALUES[at])
    @command
    def timer(self, at: int) -> None: self.start_timer(str(at), 9, self.ring, VALUES[at])
    @command
    def ring(self, part: Kind) -> None: ...
"""


def outcomes(module, schema):
    replica, found = Replica(IStateMachine(module.App())), {}
    entries = {"schema": (records.Kind.SCHEMA, schemas.switch_payload(replica.machine, schema))}
    for name in ("row", "record", "key", "assign", "result", "refuse", "timer"):
        for at in range(len(module.VALUES)):
            entries[name, at] = records.Kind.COMMAND, PLAIN.encode([name, {"at": at}])
    for index, (call, entry) in enumerate(entries.items(), 1):
        record = records.encode(index, 1, index, *entry)
        found[call] = replica.apply(record, 0, index, index + 1).results[0]
    return found | {"digest": replica.digest}


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.parametrize(
    ("former", "wider"),
    [
        ("str", "str | None"),
        ("int", "int | float"),
        ("int", "int | None"),
        ("None", "int | None"),
        ("Literal['a']", "Literal['a', 'long']"),
        ("Literal['a']", "str"),
        ("Literal[1]", "int"),
        ("Annotated[str, Meta(max_length=3)]", "str"),
        ("Annotated[int, Meta(le=10)]", "Annotated[int, Meta(le=99)]"),
    ],
)
def test_wider_code_accepts_and_refuses_as_the_former_code_does(former, wider, format):
    key = "str" if "|" in wider else "Kind"
    source = SOURCE if format == 2 else SOURCE.replace("(Coordinated)", "(Replicated)")
    old, new = (load(source.format(kind=kind, key=key)) for kind in (former, wider))
    schema = Schema.decode(IStateMachine(old.App()).schema).in_format(format).encode()
    assert outcomes(new, schema) == outcomes(old, schema) != outcomes(new, b"")
