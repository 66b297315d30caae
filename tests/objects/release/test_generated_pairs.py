"""The check agrees with a cluster, for pairs of releases from the generator.

A verdict of 0 must be followed by a clean deploy. A 1 is needless if a deploy in some order is
clean, although with other values it may not be.
"""

import copy
import random
from collections import Counter
from contextlib import suppress
from itertools import count

import pytest

from raft.errors import RaftError
from tests.objects.durable.programs import HARMFUL, HARMLESS, Place, Scalar, Team
from tests.objects.durable.releases import Release
from tests.objects.release.deploys import checked, outcome
from tests.tiers import ci_and_deep

pytestmark = [pytest.mark.slow, pytest.mark.deadline(600)]

EDITS = *dict.fromkeys(HARMLESS), "move_to_module", "move_to_mixins", *HARMFUL, "migrate"
METHODS = """
    @command
    def save{0}(self, key: int, row: {2}) -> None: self.{1}[key] = row
    @query
    def find{0}(self, key: int) -> {2}: return self.{1}[key]
"""


def tables(program):
    return {each.number: each for each in program.fields if each.is_table}


def source_of(program):
    methods = (METHODS.format(at, it.name, it.place) for at, it in tables(program).items())
    return program.source("".join(methods))


def edited(team, program, name):
    if name != "migrate":
        return team.edit(program, name)
    program = copy.deepcopy(program)
    field = team.rng.choice([*tables(program).values()])
    field.place = Place([Scalar("ZoneInfo")])
    program.migrations.append(
        f"self.{field.name}.update((key, BERLIN) for key, _ in self.former({field.name!r}))"
    )
    return program


class Callers:
    """Each caller stores new rows, and loads and saves the latest ones of both releases."""

    def __init__(self, seed, programs, alone):
        self.rng, self.programs, self.alone = random.Random(seed), programs, alone
        self.keys, self.rows = count(), {}

    def __call__(self, module, proxy, is_free):
        old = tables(next(iter(self.programs.values())))
        for number, field in tables(self.programs[module]).items():
            save, find = getattr(proxy, f"save{number}"), getattr(proxy, f"find{number}")
            rows = self.rows.setdefault(number, [])
            for key, writer, value in rows[-3:]:
                loaded = find(key)
                assert writer is not module or loaded == value
                save(key, loaded)
            for _ in range(3):
                drawn = (field if is_free else old.get(number, field)).place.draw(self.rng)
                # A value that a release cannot pass to its own nodes shows nothing of a deploy.
                with suppress(LookupError, TypeError, ValueError, RaftError):
                    value = eval(field.place.code(drawn, None), vars(module))
                    getattr(self.alone[module], f"save{number}")(0, value)
                    if getattr(self.alone[module], f"find{number}")(0) == value:
                        rows.append((next(self.keys), module, value))
                        drawn = None
                if drawn is None:
                    save(rows[-1][0], value)


def outcomes(seed, step=1):
    """Yield the name and the outcome of each edit, and of some pairs of edits."""
    team = Team(rng := random.Random(seed))
    first = team.first()
    for names in [*zip(EDITS), *(rng.sample(HARMLESS, 2) for _ in range(3))][::step]:
        try:
            second = first
            for name in names:
                second = edited(team, second, name)
            releases = [Release(source_of(each)) for each in (first, second)]
        except (LookupError, TypeError):
            # The edit has no subject, or a default in the class does not suit it.
            continue
        programs = {it.module: at for it, at in zip(releases, (first, second), strict=True)}
        alone = {each.module: each.proxy for each in releases}
        report = checked(*programs)
        if report.ok and any("is a valid ZoneInfo" in each for each in report.conditions):
            # The generator's strings name no time zone, so no deploy can meet this condition.
            yield "+".join(names), "unmet condition"
            continue
        try:
            yield "+".join(names), outcome(*programs, lambda: Callers(seed, programs, alone))  # noqa: B023
        except Exception as error:
            error.add_note(f"seed {seed}, {names}")
            raise


SEEDS = range(1, 2), range(15), range(15, 30), range(30, 45)


@pytest.mark.parametrize("seeds", ci_and_deep(SEEDS, 1), ids=str)
def test_no_call_fails_after_a_verdict_of_0_and_few_verdicts_of_1_are_needless(seeds):
    # CI takes each fourth edit of one program.
    step = 1 if seeds[1:] else 4
    counts = Counter(found for seed in seeds for _, found in outcomes(seed, step))
    print(dict(counts))
    assert counts["clean"] > counts["true 1"] > 4 * counts["needless 1"]
