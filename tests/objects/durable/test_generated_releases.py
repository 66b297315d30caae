"""Random sequences of releases, with rollbacks and migrations, beside a plain model.

Each release starts and keeps every stored value, or is refused and changes nothing.
"""

import copy
import random
from collections import Counter

import pytest

from raft.errors import BadConfiguration, CommandError
from raft.internal_interfaces import NewerState
from tests.objects.durable.programs import (
    HARMFUL,
    HARMLESS,
    Atom,
    Many,
    Place,
    Record,
    Row,
    Scalar,
    Team,
)
from tests.objects.durable.releases import Release, advised, module_of
from tests.tiers import ci_and_deep

pytestmark = [pytest.mark.slow, pytest.mark.deadline(600)]

STEPS = 12


def completed(value, defaults):
    """Return a value that a class has made, in which records got their further `defaults`."""
    if isinstance(value, Many):
        return value._replace(items=[completed(each, defaults) for each in value.items])
    if not isinstance(value, Row):
        return value
    own = defaults.get(value.record, {})
    values = {at: it for at, it in (own | value.values).items() if at in own and it is not None}
    return value._replace(values={at: completed(it, defaults) for at, it in values.items()})


class Trial:
    """`state` has the rows of each field by key; a field that is no table has the key None."""

    def __init__(self, seed, counts):
        self.rng, self.counts = random.Random(seed), counts
        self.team = Team(self.rng)
        self.state, self.first_defaults, self.accepted = {}, {}, []
        self.release = self.program = None
        self.has_branched = False

    def run(self):
        self.start(self.team.first())
        for _ in range(STEPS):
            self.work()
            drawn = self.rng.random()
            if drawn < 0.3:
                self.start(self.rng.choice(self.accepted))
                self.counts["rollbacks"] += 1
            elif drawn < 0.34:
                self.migrate()
            else:
                self.deploy(self.rng.choice(HARMLESS if drawn < 0.8 else HARMFUL))
        for program in self.accepted[:]:
            self.start(program)

    def start(self, program):
        self.release, self.program = Release(program.source(), self.release), program
        self.accepted += [] if program in self.accepted else [program]
        records = program.all(Record)
        defaults = {each.number: {it.number: it.default for it in each.fields} for each in records}
        for field in (it for each in records for it in each.fields if it.default is not None):
            self.first_defaults.setdefault(field.number, completed(field.default, defaults))
        for field in program.fields:
            rows = {} if field.is_table else {None: completed(field.default, defaults)}
            self.state.setdefault(field.number, rows)
        self.check()

    def deploy(self, name):
        # Sometimes a team fixes an older release, and abandons the later ones.
        is_branch = name in HARMLESS and self.rng.random() < 0.1
        base = self.rng.choice(self.accepted) if is_branch else self.accepted[-1]
        try:
            program = self.team.edit(base, name)
            module_of(program.source()).App()
        except (LookupError, TypeError):
            # The edit has no subject, or a default in the class does not suit it.
            return
        if name.endswith("silently") and self.has_branched:
            return
        self.has_branched |= base is not self.accepted[-1]
        before = self.release.state()
        while True:
            try:
                self.start(program)
                self.counts["harmless" if name in HARMLESS else "harmful but accepted"] += 1
                self.has_branched |= name in HARMFUL
                return
            except BadConfiguration as error:
                assert self.release.state() == before
                retired = advised(str(error), "retired") if name == "add_field" else []
                if not retired:
                    is_back = "default" in name and "is back with another default" in str(error)
                    is_ambiguous = "whose members are sent alike" in str(error)
                    if name not in HARMFUL and not (self.has_branched or is_back or is_ambiguous):
                        raise
                    self.counts["refused"] += 1
                    return
                assert not set(retired) & set(program.retired)
                program.retired += retired

    def migrate(self):
        self.start(older := self.accepted[-1])
        program = copy.deepcopy(older)
        if not (tables := [each for each in program.fields if each.is_table]) or self.has_branched:
            return
        field = self.rng.choice(tables)
        field.place, name = Place([Scalar("ZoneInfo")]), field.name
        program.migrations.append(
            f"self.{name}.update((key, BERLIN) for key, _ in self.former({name!r}))"
        )
        self.release = self.release.then(program.source())
        self.release.migrate()
        self.state[field.number] = {
            at: Atom("ZoneInfo", "BERLIN") for at in self.state[field.number]
        }
        self.accepted = []
        self.start(program)
        with pytest.raises(NewerState):
            self.release.then(older.source())
        self.counts["migrations"] += 1

    def check(self):
        for field in self.program.fields:
            rows = self.state[field.number]
            if field.is_table:
                assert self.release.see(f"list(self.{field.name})") == sorted(rows)
            for key, value in rows.items():
                try:
                    expected = field.place.code(value, self.first_defaults)
                except LookupError:
                    assert self.release.failure(place_of(field, key)).startswith("unreadable-row")
                    self.counts["unreadable"] += 1
                else:
                    assert self.release.see(place_of(field, key)) == self.release.value(expected)
                    self.counts["rows"] += 1

    def work(self):
        """Store new values, and store others again, under the same key or another one."""
        rng = self.rng
        for field in self.program.fields:
            rows, key = self.state[field.number], rng.randrange(4) if field.is_table else None
            place = place_of(field, key)
            if key not in rows or (field.is_table and rng.random() < 0.3):
                value = field.place.draw(rng)
                self.release.do(f"if {key} in self.{field.name}: del {place}")
                self.release.do(f"{place} = {field.place.code(value, None)}")
                rows[key] = value
                continue
            other = rng.choice([key, *{*range(4)} - rows.keys()]) if field.is_table else None
            read = place if other == key else f"self.{field.name}.pop({key})"
            try:
                self.release.do(f"{place_of(field, other)} = {read}")
                rows[other] = rows.pop(key)
            except CommandError as error:
                if error.reason != "unreadable-row":
                    raise
        self.check()


def place_of(field, key):
    return f"self.{field.name}" if key is None else f"self.{field.name}[{key}]"


@pytest.mark.parametrize(
    "seeds", ci_and_deep([range(12), range(12, 75), range(75, 140), range(140, 200)], 1), ids=str
)
def test_a_release_starts_and_keeps_every_value_or_is_refused(seeds):
    counts = Counter()
    for seed in seeds:
        try:
            Trial(seed, counts).run()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    wanted = "rollbacks", "migrations", "harmless", "refused", "unreadable", "rows"
    assert min(counts[each] for each in wanted) > 0, counts
