"""Callers of all earlier and later releases copy and rebuild rows, through random deploys.

The model is a table of PostgreSQL. A caller writes and reads the columns that it knows, and leaves
the others alone. A column that the code has deleted stays, until a migration replaces it.
"""

import copy
import random
from collections import Counter

import pytest

from raft.errors import BadCommand, CommandError
from raft.objects import BlockingProxy
from tests.objects.durable.programs import STYLES, Field, Place, Program, Record, Row, Team
from tests.objects.durable.releases import Release
from tests.tiers import ci_and_deep

pytestmark = [pytest.mark.slow, pytest.mark.deadline(600)]

METHODS = """
    @command
    def save(self, key: int, row: Row) -> None: self.rows[key] = row
    @command
    def save_copy(self, key: int, row: Row) -> None: self.rows[key] = copy.copy(row)
    @query
    def find(self, key: int) -> Row: return self.rows[key]
"""
EDITS = "restyle", "move_to_module", "move_to_mixins"
DEPLOYS = *EDITS, "add", "add", "delete", "rename", "back", "beside", "unrelated", "replace"


def row_of(program):
    return program.fields[0].place.members[0]


def columns(program):
    return {each.number for each in row_of(program).fields}


class History:
    def __init__(self, seed, counts):
        self.rng = rng = random.Random(seed)
        self.team = Team(rng)
        self.counts = counts
        self.defaults = {}
        self.deleted = set()
        self.replaced = set()
        self.rows = {}
        self.callers = []
        self.node = None
        row = Record(0, "Row", rng.choice(list(STYLES)), [self.column() for _ in range(4)])
        self.start(Program([Field(0, "rows", Place([row]), is_table=True)]))

    def column(self):
        field = self.team.field(1)
        self.defaults[field.number] = field.default
        return field

    def start(self, program):
        self.program = program
        self.node = Release(program.source(METHODS), self.node)
        self.callers.append((program, self.node))

    def deploy(self):
        kind = self.rng.choice(DEPLOYS)
        program = copy.deepcopy(self.program)
        fields = row_of(program).fields
        if kind in EDITS:
            getattr(self.team, kind)(program)
        if kind == "rename":
            field = self.rng.choice(fields)
            field.former_names.append(field.name)
            field.name += "x"
        migration = "len(self.rows)" if kind == "unrelated" else "[*self.former('rows')]"
        if kind in ("delete", "beside", "unrelated", "replace") and fields[1:]:
            field = fields.pop(self.rng.randrange(len(fields)))
            if any(columns(each) == columns(program) for each, _ in self.callers):
                # That would be a rollback.
                return
            self.deleted.add(field.number)
            if kind == "replace":
                self.replaced.add(field.number)
                migration = f"[row.{field.name} for _, row in self.former('rows')]"
        if kind == "replace":
            # In one release, the node could take the two fields for a renamed one.
            self.start(copy.deepcopy(program))
        if kind in ("add", "back", "replace"):
            fields.append(self.column())
        if migrates := kind in ("beside", "unrelated", "replace"):
            program.migrations.append(migration)
        before = self.program
        self.start(program)
        if migrates:
            self.node.migrate()
        if kind == "back":
            for each in before, program:
                self.traffic()
                self.start(each)

    def traffic(self):
        for _ in range(12):
            program, release = self.rng.choice(self.callers[-5:])
            key = self.rng.randrange(3)
            loaded = self.read(program, release, key) if key in self.rows else None
            self.write(program, release, key, loaded)
            if key in self.rows:
                self.read(self.program, self.node, key)

    def proxy(self, release):
        return type("Remote", (BlockingProxy, release.module.App), {})(self.node)

    def is_migrated(self, program):
        return "former" in str(self.program.migrations[len(program.migrations) :])

    def is_replaced(self, program):
        return columns(program) & self.replaced

    def read(self, program, release, key):
        if self.is_replaced(program):
            with pytest.raises(CommandError, match=r"no field f\d+ since a migration"):
                self.proxy(release).find(key)
            self.counts["refused read"] += 1
            return None
        found = self.proxy(release).find(key)
        assert found == release.value(row_of(program).code(Row(0, self.rows[key]), self.defaults))
        return found

    def write(self, program, release, key, loaded):
        rng, record = self.rng, row_of(program)
        before = self.defaults | self.rows.get(key, {})
        field = rng.choice(record.fields)
        values = {at: before[at] for at in columns(program)} | {field.number: field.place.draw(rng)}
        row = release.value(record.code(Row(0, values), None))
        way = rng.choice(["rebuilt", "copied", "in place"]) if loaded else "rebuilt"
        if way != "rebuilt":
            value = getattr(row, field.name)
            row = copy.copy(loaded) if way == "copied" else loaded
            (object.__setattr__ if record.style == "frozen" else setattr)(row, field.name, value)
        extra = columns(program) - columns(self.program)
        default = release.value(field.place.code(field.default, None))
        fixed = extra if self.is_migrated(program) else extra - self.deleted
        if field.number in fixed and getattr(row, field.name) == default and way != "in place":
            # Unlike in PostgreSQL, only a loaded object can reset a newer or migrated field.
            return
        is_lost = any(values[each] != before[each] for each in fixed)
        try:
            getattr(self.proxy(release), rng.choice(["save", "save_copy"]))(key, row)
        except (BadCommand, CommandError) as error:
            if not (is_lost or self.is_replaced(program)) or "Row has no field" not in str(error):
                raise
            self.counts["refused write"] += 1
            return
        assert not (is_lost and self.is_migrated(program))
        self.rows[key] = before | values
        lacked = columns(self.program) - columns(program)
        self.counts[way] += any(before[each] != self.defaults[each] for each in lacked)
        self.counts["deleted field"] += field.number in extra


@pytest.mark.parametrize("seeds", ci_and_deep([range(3), range(3, 60)], 1), ids=str)
def test_the_rows_are_those_that_postgresql_would_hold(seeds):
    counts = Counter()
    for seed in seeds:
        try:
            history = History(seed, counts)
            for _ in range(8):
                history.traffic()
                history.deploy()
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise
    assert len(+counts) == 6, counts
