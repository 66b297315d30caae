"""`convert_rows` makes one row of each former row, whatever the migration has done before."""

import pytest

from tests.objects.durable.test_changed_fields import convert, failure, migrated
from tests.objects.durable.test_migrations import migrating
from tests.objects.durable.test_moved_rows import MEMBERS, ROWS, TEXT_KEYS, loop, members

PINS = "pin: str", "pin: int"
NUMBERS = convert("{'pin': int(row['pin'])}", "members")
WHOLE = convert("Member(**row | {'pin': row['pin'] + '!'})", "members")


def keys_after(pairs, *steps):
    return migrated(members(), pairs, *steps).see("list(self.members)")


def test_an_added_row_does_not_stand_for_the_former_ones():
    steps = "self.members['x'] = Member('x', '')"
    rekey = "convert_rows(self.members, new_key=lambda at, _: str(at))"
    assert keys_after([TEXT_KEYS], steps, rekey) == ["0", "1", "2", "x"]


def test_a_deleted_row_stays_deleted():
    assert keys_after([], "del self.members[1]", WHOLE) == [0, 2]
    assert keys_after([PINS], NUMBERS, "del self.members[1]", NUMBERS) == [0, 2]


def test_a_cleared_table_is_filled_again_or_the_call_fails():
    assert keys_after([], "self.members.clear()", WHOLE) == [0, 1, 2]
    steps = "self.members.clear()", convert("{}", "members")
    assert "leave out clear()" in failure(members(), [], *steps)


@pytest.mark.parametrize(
    "look",
    [
        "len(self.members)",
        "self.members.pop(1, None)",
        "self.members.setdefault(1, Member('x', 0))",
        "self.members[9] = Member('x', 0); list(self.members.values())",
        "list(self.former('members')); list(self.members.values())",
    ],
)
def test_a_table_whose_type_has_changed_denies_no_row(look):
    assert "first call convert_rows" in failure(members(), [PINS], look, NUMBERS)


def test_an_index_of_such_a_table_denies_no_row():
    index = "    by_name = Index[str, int, Member]('members', lambda _, it: it.name)\n"
    pairs = [PINS, ("    members:", f"{index}    members:")]
    assert "first call convert_rows" in failure(members(), pairs, "self.by_name.find('')", NUMBERS)


def test_new_keys_alone_do_not_decide_what_becomes_of_the_rows_that_a_loop_has_left_out():
    some = "[self.members.update({at: Member(**row)}) for at, row in self.former('members') if at]"
    rekey = "convert_rows(self.members, new_key=lambda at, _: at + 10)"
    assert "stored only some" in failure(members(), [("bool = True", "int = 1")], some, rekey)


def test_changes_do_not_go_to_a_row_that_has_moved():
    changes = convert("{'pin': row['pin'] + '!'}", "members")
    assert "by their former keys" in failure(
        members(), [], loop("[(at + 1, row) for at, row in rows]"), changes
    )
    reverse = loop("enumerate(row for _, row in rows[::-1])")
    assert "would undo an earlier change" in failure(members(), [], reverse, changes)


@pytest.mark.parametrize(
    "adding",
    [
        "[self.members.update({at + 10: Member('x', 0)}) for at, _ in self.former('members')]",
        "assert any(self.former('members')); self.members[10] = Member('x', 0)",
    ],
)
def test_the_advice_for_rows_that_a_loop_has_added_works(adding):
    assert "call convert_rows() before that loop" in failure(members(), [PINS], adding, NUMBERS)
    assert keys_after([PINS], NUMBERS, adding)[:4] == [0, 1, 2, 10]


def test_a_loop_may_merge_rows_under_the_key_of_a_later_one():
    steps = (
        "rows = self.former('members'); self.members.clear()",
        "[self.members.setdefault(2, Member(**row | {'pin': ''})) for _, row in rows]",
    )
    assert migrated(members(), [], *steps).see(ROWS) == [(2, "m0", "", True)]


def test_a_clear_that_was_undone_drops_no_row():
    wipe = "@command\n    def wipe(self) -> None: self.members.clear(); raise Refusal\n    members:"
    steps = (
        "self.members[0] = Member('m0', 0)\n        try: self.wipe()\n"
        f"        except Refusal: pass\n        {NUMBERS}"
    )
    source = MEMBERS.replace("members:", wipe).replace(*PINS)
    (release := members().then(migrating(source, steps))).migrate()
    assert release.see("list(self.members)") == [0, 1, 2]


def moving(row):
    """Return a migration that drops the rows from 5 on, and gives the others new keys."""
    loop = f"[self.members.update({{at + 100: {row}}}) for at, row in rows if at < 5]"
    return f"rows = self.former('members'); self.members.clear(); {loop}"


def test_dropped_rows_do_not_hide_that_the_moved_ones_lose_a_field():
    forgets = moving("Member(row['name'], row['pin'])")
    assert "would change members.is_active" in failure(members(30), [], forgets)
    assert migrated(members(30), [], moving("Member(**row)")).see("len(self.members)") == 5


@pytest.mark.parametrize(
    "body",
    [
        "self.members[at // 2 + 100] = replace(self.members.get(at // 2 + 100, it), pin='')",
        (
            "at % 3 or self.members.update("
            "(at + n + 100, Member(**others[at + n] | {'pin': ''})) for n in (0, 1))"
        ),
    ],
    ids=["merged", "split"],
)
def test_a_loop_may_merge_or_split_the_rows_that_it_moves(body):
    steps = (
        "others = dict(self.former('members')); self.members.clear()\n"
        f"        for at, row in self.former('members'): it = Member(**row); {body}"
    )
    assert migrated(members(6), [], steps).see("len(self.members)") < 6
