"""Rows that a migration collects first, or stores under other keys, keep their values too."""

import random
import re

import pytest

from tests.objects.durable.releases import Release
from tests.objects.durable.test_changed_fields import (
    CREDIT,
    FULL,
    REBUILT,
    convert,
    failure,
    migrated,
    release_with,
)
from tests.tiers import ci_and_deep

MEMBERS = """
from raft.objects import convert_rows
@dataclass
class Member:
    name: str
    pin: str
    is_active: bool = True
    def __post_init__(self): pass
class App(Durable):
    members: Table[int, Member]
"""
HASHES = "def __post_init__(self): pass", "def __post_init__(self): self.pin = self.pin[::-1] + '#'"
RESETS = "def __post_init__(self): pass", "def __post_init__(self): self.is_active = True"
TEXT_KEYS = "Table[int,", "Table[str,"
ROWS = "[(at, it.name, it.pin, it.is_active) for at, it in self.members.items()]"


def members(count=3):
    row = "Member(f'm{n}', f'{n}0', n % 3 != 1)"
    return Release(MEMBERS).do(f"self.members.update((n, {row}) for n in range({count}))")


def loop(assigned):
    """Return a migration that clears the table, and assigns the pairs that it makes of `rows`."""
    collect = "rows = list(self.former('members')); self.members.clear()"
    return f"{collect}; self.members.update((at, Member(**row)) for at, row in {assigned})"


MOVES = {
    "same keys": "rows",
    "dropped": "rows[1:]",
    "shifted": "[(at + 1, row) for at, row in rows]",
    "reversed": "enumerate(row for _, row in rows[::-1])",
    "rotated": "[((at + 1) % len(rows), row) for at, row in rows]",
    "gap closed": "enumerate(row for at, row in rows if at)",
    "far away": "[(at + 1000, row) for at, row in rows]",
    "far away, and dropped": "[(at + 1000, row) for at, row in rows if at != 2]",
    "behind a new row": "enumerate([dict(zip(rows[0][1], 'xy')), *(row for _, row in rows)])",
}


@pytest.mark.parametrize(("fields", "values"), REBUILT)
@pytest.mark.parametrize("rows", ["list(%s)", "sorted(%s)", "dict(%s).items()", "[*%s][::-1]"])
def test_rows_that_were_collected_first_are_checked(fields, values, rows):
    body = f"for key, row in {rows}: self.accounts[key] = Account(**row)"
    found = failure(release_with(fields), [CREDIT], body % "self.former('accounts')")
    assert values in found
    assert "accounts[2]" in found


def test_a_dropped_row_with_the_default_does_not_hide_a_reset():
    body = "self.accounts[2] = Account(**dict(self.former('accounts'))[2])"
    found = failure(release_with("twoFactor=True"), [CREDIT], body)
    assert "accounts.two_factor would change from True to False" in found


def test_a_field_that_is_no_table_is_checked_after_its_loop():
    first = Release(MEMBERS + "    owner: Member | None = None\n")
    first.do("self.owner = Member('Ada', '12')")
    body = "[(_, row)] = self.former('owner'); self.owner = Member(**row)"
    assert "owner.pin would change from '12' to '21#'" in failure(first, [HASHES], body)


@pytest.mark.parametrize("count", [3, 40])
@pytest.mark.parametrize("move", MOVES)
def test_rows_may_move_if_they_keep_their_values(move, count):
    before = {name: rest for _, name, *rest in members(count).see(ROWS)} | {"x": ["y", True]}
    after = migrated(members(count), [], loop(MOVES[move])).see(ROWS)
    assert len(after) >= count - 1
    assert all(before[name] == rest for _, name, *rest in after)


@pytest.mark.parametrize("move", MOVES)
def test_a_constructor_may_not_change_rows_that_move(move):
    assert "would change members.pin but" in failure(members(40), [HASHES], loop(MOVES[move]))
    found = failure(members(40), [RESETS], loop(MOVES[move]))
    assert "members.is_active would change from False to True" in found


def test_the_advised_call_changes_the_keys_and_runs_no_constructor():
    advice = "new_key=lambda key, row: ..."
    moving = loop("[(f'M{at}', row) for at, row in rows]")
    assert f"convert_rows(self.members, {advice})" in failure(
        members(), [HASHES, TEXT_KEYS], moving
    )
    assert advice in failure(members(), [TEXT_KEYS], convert("{}", "members"))
    body = f"convert_rows(self.members, {advice})".replace("...", "f'M{key}' + row['name']")
    expected = [(f"M{at}{name}", name, *rest) for at, name, *rest in members().see(ROWS)]
    assert migrated(members(), [HASHES, TEXT_KEYS], body).see(ROWS) == expected


def test_new_keys_go_together_with_changed_fields_of_another_type():
    body = "convert_rows(self.accounts, lambda row: {'credit': Decimal(row['credit'])}, %s)"
    first = release_with(FULL)
    release = migrated(first, [CREDIT], body % "new_key=lambda key, _: 3 - key")
    assert release.see("repr(self.accounts[1])") == first.see("repr(self.accounts[2])").replace(
        "'9.50'", "Decimal('9.50')"
    )


@pytest.mark.parametrize("seed", ci_and_deep(range(40), 6))
def test_new_keys_give_what_a_dict_comprehension_gives(seed):
    rng = random.Random(seed)
    count = rng.choice([0, 1, 5, 60, 300])
    targets = rng.sample(range(count + rng.choice([0, 3, 500])), count)
    steps = ["self.members[-1] = Member('new', '')"]
    expected = {at: [name, *rest] for at, name, *rest in members(count).see(ROWS)}
    if count and rng.random() < 0.5:
        steps += ["self.members[0].name = 'changed'"]
        expected[0][0] = "changed"
    if count > 1 and rng.random() < 0.5:
        steps += ["del self.members[1]"]
        del expected[1]
    function = rng.choice(["None", "lambda row: {'pin': ''}"])
    steps += [f"convert_rows(self.members, {function}, new_key=lambda at, _: {targets}[at])"]
    moved = [
        (targets[at], name, pin if function == "None" else "", is_active)
        for at, (name, pin, is_active) in expected.items()
    ]
    release = migrated(members(count), [], *steps)
    assert release.then(release.source).see(ROWS) == [(-1, "new", "", True), *sorted(moved)]


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("convert_rows(self.members, new_key=lambda at, _: at // 2)", "two rows of members under"),
        (
            (
                "self.members[9] = Member('a', 'b'); "
                "convert_rows(self.members, new_key=lambda at, _: at + 7)"
            ),
            "AT members[2], where the other row has the key 9",
        ),
        ("convert_rows(self.members, new_key=lambda at, _: str(at))", "a key of members"),
        ("convert_rows(self.members)", "TypeError"),
        (
            (
                "convert_rows(self.members, new_key=lambda at, _: at + 1); "
                "convert_rows(self.members, lambda row: {})"
            ),
            "give the function and new_key in one call",
        ),
        (
            "convert_rows(self.members, lambda it: Member(**it), new_key=lambda at, _: at + 1)",
            "would change members.pin",
        ),
    ],
)
def test_a_mistake_with_new_keys_is_refused(body, text):
    assert text in failure(members(), [HASHES], body)


DOUBLED = convert("Member and {at: it + it for at, it in [*row.items()][:2]}", "members")


@pytest.mark.parametrize(
    ("pairs", "body", "line", "pin"),
    [
        ([], DOUBLED, '_ = "name", "pin"', "0000"),
        ([HASHES], loop(MOVES["far away"]), '_ = "pin"', "00#"),
    ],
    ids=["computed keys", "moved"],
)
def test_the_line_that_a_refusal_prints_makes_the_change_intended(pairs, body, line, pin):
    assert f"add the line `{line}` to" in failure(members(), pairs, body)
    assert migrated(members(), pairs, line, body).see(ROWS)[0][2] == pin


def test_that_line_names_the_classes_too():
    body = "convert_rows(self.accounts, Account.model_validate)"
    (line,) = re.findall("add the line `(.*?)`", failure(release_with(FULL), [CREDIT], body))
    release = migrated(release_with(FULL), [CREDIT], line, body)
    assert release.see("type(self.accounts[2].entries[1]).__name__") == "Deposit"


KEYS = """
import dataclasses
from raft.objects import convert_rows
@dataclass
class Key:
    secret: str
@dataclass
class User:
    is_admin: bool = False
    keys: list[Key] = dataclasses.field(default_factory=list)
    def __post_init__(self): pass
class App(Durable):
    users: Table[str, User]
"""
EMPTIES = "def __post_init__(self): pass", "def __post_init__(self): self.keys = []"
DEMOTES = "def __post_init__(self): pass", "def __post_init__(self): self.is_admin = False"
USERS = "a=User(True, [Key('1')]), b=User(), c=User(), D=User(), E=User()"
REBUILDS = "User(*(it and (it is True or [Key(**at) for at in it]) for it in row.values()))"


def lower(rows, condition="True"):
    pairs = f"((at.lower(), {REBUILDS}) for at, row in rows if {condition})"
    return f"rows = {rows}; self.users.clear()", f"[self.users.__setitem__(*it) for it in {pairs}]"


@pytest.mark.parametrize(
    ("change", "body", "name"),
    [
        (EMPTIES, lower("self.former('users')"), "keys.secret"),
        (EMPTIES, lower("list(self.former('users'))"), "keys.secret"),
        (EMPTIES, lower("[(at + '2', row) for at, row in self.former('users')]"), "keys.secret"),
        (DEMOTES, lower("self.former('users')", "at not in 'bc'"), "is_admin"),
        (
            EMPTIES,
            [f"convert_rows(self.users, lambda row: {REBUILDS}, new_key=lambda at, _: at + '2')"],
            "keys.secret",
        ),
    ],
    ids=["some keys", "collected", "all keys", "dropped defaults", "new_key"],
)
def test_other_rows_that_move_or_go_hide_no_reset(change, body, name):
    first = Release(KEYS).do(f"self.users.update(dict({USERS}))")
    assert f"would change users.{name} but" in failure(first, [change], *body)
    first = Release(KEYS).do(f"self.users.update(dict({USERS}))")
    assert migrated(first, [], *body).see("sum(len(it.keys) for it in self.users.values())") == 1


def test_a_rebuilt_row_is_checked_although_it_moves_afterwards():
    rebuild = "convert_rows(self.members, lambda row: Member(**row))"
    move = "self.members.update([(at + 9, self.members.pop(at)) for at in [*self.members]])"
    assert "would change members.pin" in failure(members(), [HASHES], rebuild, move)


@pytest.mark.parametrize("pairs", [[], [("= True\n", "= True\n    lang: str = 'en'\n")]])
def test_one_of_two_rows_may_be_kept_under_the_key_of_the_other(pairs):
    body = "self.members[0] = Member(**dict(self.former('members'))[1]); del self.members[1]"
    assert [name for _, name, *_ in migrated(members(), pairs, body).see(ROWS)] == ["m1", "m2"]
