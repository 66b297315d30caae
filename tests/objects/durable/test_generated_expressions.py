"""An expression on a former value gives what it gave in the previous release, or it is refused.

The judge is a command of the previous release, which evaluates the expression on the real value.
An expression that raised there may have any result. If the type is unchanged, none is refused.
"""

from collections import Counter
from functools import cache, partial
from itertools import product
from random import Random

import pytest
from pydantic import PydanticUserError

from raft.errors import BadConfiguration, CommandError
from raft.internal_interfaces import SwitchFailed
from raft.objects.durable.values.annotations import converter_of
from raft.objects.durable.values.converters import READING, Dumping, pack, unpack
from raft.objects.durable.values.specs import ValueTypeError
from tests.objects.durable.former_programs import EDITS, ENUMS, PLACES, TYPES, WRAPPERS, Program
from tests.objects.durable.releases import Release, module_of
from tests.objects.durable.test_migrations import migrating
from tests.tiers import ci_and_deep

GONE = "deleted stored member", "renamed member"


def compare(program, counts):
    """Count the equal and the refused expressions, and return those that break the rule."""
    groups, wrong = program.groups(), []
    try:
        first = Release(program.source(groups, is_new=False)).do(program.fill())
        if program.place != "dataclass" and not program.is_unchanged:
            Release(program.source([], is_new=True))
    except (BadConfiguration, CommandError, PydanticUserError):
        # Not each type can be a key, or be in each kind of class. With `use_enum_values`, no
        # tuple and no combination of flags can be stored.
        assert program.place in ("key", "pydantic", "enum values")
        return []
    for number, group in enumerate(groups):
        first.do(program.evaluation(number, is_new=False))
        expected = first.module.SEEN.pop()
        source = migrating(program.source([group], True), program.evaluation(0, is_new=True))
        # The migration stores nothing, so it may fail after it has evaluated the expressions.
        # Only data without a history of its enums lets a release renumber keys and arguments.
        second, failure = first.as_of_0_12().then(source), None
        try:
            second.migrate()
        except SwitchFailed as error:
            failure = "error", str(error)
        found = second.module.SEEN.pop() if second.module.SEEN else [failure] * len(group)
        for text, old, new in zip(group, expected, found, strict=True):
            if old[0] == "value":
                counts["equal" if old == new else "refused"] += 1
                if not is_right(program, text, old, new):
                    wrong.append(f"{program}: {text} gave {old[1]}, and gives {new[1]}")
    return wrong


def is_right(program, text, old, new):
    if not program.edit and "Kept" in text:
        # Nobody keeps a copy of an enum that has not changed.
        return True
    if new[0] == "error":
        if text == "x == {'a': 2, 'b': 'done'}":
            # It was false, but a former record can be read like this dict.
            return True
        if text == "isinstance(x, dict)" and program.is_unchanged:
            # It was false for a record, but true in the migrations of 0.11.
            return old[1] == "False" and "whether a former record is a dict" in new[1]
        if text.startswith("type(") and program.is_unchanged:
            # No object can change what `type` says of it.
            return "calls type()" in new[1] and "isinstance" in new[1]
        if text in ("x.a", "x.b"):
            return False
        # The former class may have had a property of that name.
        return not program.is_unchanged or text.startswith("getattr(")
    if program.edit == "renamed member" and new[1] == old[1].replace(".DONE:", ".SHUT:"):
        # A call of the new enum can give the member only under its new name.
        return old == new or text == f"{program.old}(x)"
    return old == new


def check(programs, record_property, least_share=1 / 2):
    """Refusing everything would keep the rule, so `least_share` of the results must be equal."""
    counts = Counter()
    wrong = [each for program in programs for each in compare(program, counts)]
    for name, count in counts.items():
        record_property(name, count)
    assert not wrong, "\n".join(wrong[:40])
    assert counts["equal"] > least_share * counts.total()


@cache
def node_for(hint):
    module = module_of(Program(hint, hint).source([], is_new=False))
    return converter_of(eval(hint, vars(module)), {}), module


def can_read(old, new):
    """Return whether the type `new` can read a stored value of the type `old`."""
    node, module = node_for(old)
    stored = unpack(pack(node.dump(eval(TYPES[old][0], vars(module)), Dumping(), None)))
    try:
        node_for(new)[0].load(stored, READING)
    except ValueTypeError:
        return False
    return True


def edited(old):
    found = (Program(old, old, each) for each in EDITS)
    # A Literal cannot name a member that is gone.
    found = (it for it in found if not ("Literal[S" in old and it.edit in GONE))
    return [each for each in found if not each.is_unchanged]


@pytest.mark.slow
@pytest.mark.parametrize("seed", ci_and_deep(range(40), 2))
def test_random_programs(seed, record_property):
    rng, programs = Random(seed), []
    for old in rng.sample([*TYPES], 8):
        edits = [Program(old, old), Program(old, rng.choice([*TYPES])), *edited(old)]
        place, wrapper = rng.choice([*PLACES]), rng.choice([*WRAPPERS])
        programs.append(rng.choice(edits)._replace(place=place, wrapper=wrapper))
    check(programs, record_property)


@pytest.mark.deep
@pytest.mark.parametrize("old", TYPES)
def test_an_unchanged_type_in_each_place(old, record_property):
    pairs = [*product(PLACES, ["{}"]), *product(["dataclass"], [*WRAPPERS][1:])]
    check([Program(old, old, "", *each) for each in pairs], record_property)


@pytest.mark.deep
@pytest.mark.parametrize("old", [each for each in TYPES if edited(each)])
def test_each_edit_of_a_class(old, record_property):
    places = "dataclass", "key", "timer"
    # Odd had its own == and truth value. After an edit, nothing says what those have answered.
    share = 1 / 3 if old == "Odd" else 1 / 2
    check([it._replace(place=at) for it in edited(old) for at in places], record_property, share)


@pytest.mark.deep
@pytest.mark.parametrize("old", ENUMS)
def test_each_edit_of_an_enum_that_may_arrive_as_its_value(old, record_property):
    places = "item", "enum values"
    check([it._replace(place=at) for it in edited(old) for at in places], record_property)


@pytest.mark.deep
@pytest.mark.parametrize("old", TYPES)
def test_a_type_that_is_replaced_by_each_other_one(old, record_property):
    others = [*filter(partial(can_read, old), TYPES), f"Optional[{old}]"]
    check([Program(old, new) for new in others], record_property)
