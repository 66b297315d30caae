"""Each edit of a class, with its deploy and its rollback. A printed remedy must work."""

import pytest

from raft.errors import CommandError
from tests.objects.durable.releases import Release, advised, refusal, with_keywords

FIRST = """
class State(enum.Enum):
    NEW = enum.auto()
    PAID = enum.auto()
@dataclass
class Card:
    number: str
@dataclass
class Cash:
    amount: int
@dataclass
class User:
    mail: str
    age: int
    payment: Card | Cash
    born: date
    state: State = State.NEW
    plan: str = "free"
    # row
class App(Durable):
    users: Table[int, User]
    total: int = 0
    # class
"""
FILL = "self.users[1] = User('a@b', 30, Card('4'), date.min, State.PAID, 'pro'); self.total = 7"
TOUCH = "self.users[1].age += 1"


def edited(*pairs, source=FIRST, **keywords):
    for old, new in zip(pairs[::2], pairs[1::2], strict=True):
        assert old in source
        source = source.replace(old, new)
    return with_keywords(source, **keywords)


@pytest.fixture
def first():
    return Release(FIRST).do(FILL)


def assert_rolls_back(second):
    back = second.then(FIRST)
    expected = back.value("User('a@b', 31, Card('4'), date.min, State.PAID, 'pro'), 7")
    assert back.see("self.users[1], self.total") == expected
    return back


@pytest.mark.parametrize(
    ("pairs", "seen", "expected"),
    [
        (("# class", "@command\n    def new(self, a: int) -> None: ..."), "self.total", 7),
        (("# class", "more: Table[str, User]"), "len(self.more)", 0),
        (("# class", "count: int = 5"), "self.count", 5),
        (("# row", "phone: str | None = None"), "self.users[1].phone", None),
        (
            ("# row", "tags: list[str] = dataclasses.field(default_factory=lambda: ['a'])"),
            "self.users[1].tags",
            ["a"],
        ),
        (("total: int = 0", "total: int = 9", '"free"', '"basic"'), "self.total", 7),
        (("    total: int = 0\n", ""), "self.users[1].age", 31),
        (('    plan: str = "free"\n', ""), "self.users[1].age", 31),
        (('    plan: str = "free"\n', "", "# row", "score: int = 1"), "self.users[1].score", 1),
        (("User", "Account"), "self.users[1].mail", "a@b"),
        (("@dataclass\nclass User:", "class User(pydantic.BaseModel):"), "self.users[1].age", 31),
        (("@dataclass\nclass User:", "class User(Struct):"), "self.users[1].age", 31),
        (("PAID = enum.auto()", "PAID = enum.auto()\n    SENT = enum.auto()"), "self.total", 7),
        (("PAID = enum.auto()", "SETTLED = PAID = 2"), "self.users[1].state.name", "SETTLED"),
        (("age: int", "age: float"), "repr(self.users[1].age)", "31.0"),
        (("age: int", "age: int | str | None"), "self.users[1].age", 31),
        (("mail: str", "mail: date | str"), "self.users[1].mail", "a@b"),
        (
            ("Card | Cash", "Cash | Card | dict[str, str] | None"),
            "self.users[1].payment.number",
            "4",
        ),
        (("int, User]", "int, User | Card]"), "self.users[1].mail", "a@b"),
    ],
)
def test_an_edit_that_needs_nothing_deploys_and_rolls_back(first, pairs, seen, expected):
    second = first.then(edited(*pairs)).do(TOUCH)
    assert second.see(seen) == expected
    assert assert_rolls_back(second).then(second.source).see(seen) == expected


def test_a_deleted_table_keeps_its_rows(first):
    second = first.do(TOUCH).then(edited("    users: Table[int, User]\n", ""))
    assert_rolls_back(second.do("self.total = 7"))


def test_rows_that_lack_a_field_keep_its_first_default(first):
    second = first.then(edited("# row", "days: int = 30"))
    third = second.then(edited("# row", "days: int = 31"))
    assert third.see("self.users[1].days") == 30
    without_default = edited("    state:", "    days: int\n    state:")
    assert third.then(without_default).see("self.users[1].days") == 30


@pytest.mark.parametrize(
    "line",
    [
        "id: UUID = dataclasses.field(default_factory=uuid4)",
        "at: datetime = dataclasses.field(default_factory=datetime.now)",
        "day: date = dataclasses.field(default_factory=date.today)",
        "year: int = dataclasses.field(default_factory=lambda: date.today().year)",
        "ids: list[UUID] = dataclasses.field(default_factory=lambda: [uuid4()])",
        "code: int = dataclasses.field(kw_only=True)",
    ],
)
def test_a_new_field_of_a_row_needs_a_constant_default(first, line):
    assert "give it a constant default" in refusal(edited("# row", line), first)
    Release(edited("# row", line)).then(edited("# row", line, "total: int", "total: float"))


def test_a_new_key_of_a_typed_dict_must_not_be_required():
    source = (
        "class Row(TypedDict):\n    a: int\n    # row\nclass App(Durable):\n    row: Row = {'a': 1}"
    )
    first = Release(source)
    required = edited("# row", "b: int", "'a': 1", "'a': 1, 'b': 2", source=source)
    assert "NotRequired" in refusal(required, first)
    second = first.then(required.replace("b: int", "b: NotRequired[int]"))
    assert second.see("self.row") == {"a": 1}
    assert "stored rows may lack row.b" in refusal(required, second)


def test_a_field_without_a_default_is_deleted_in_two_releases(first):
    without = edited("    born: date\n", "")
    assert "give it a constant default in one release, and delete it" in refusal(without, first)
    third = first.then(edited("born: date", "born: date = date.max")).then(without)
    third.do(TOUCH).do("self.users[2] = User('c', 1, Cash(1))")
    assert assert_rolls_back(third).see("self.users[2].born.year") == 9999


RENAMINGS = [
    (("mail", "email"), "self.users[1].email", "a@b"),
    (("plan", "tier"), "self.users[1].tier", "pro"),
    (("plan: str", "tier: str | None"), "self.users[1].tier", "pro"),
    (("mail", "email", "User", "Account"), "self.users[1].email", "a@b"),
    (("total", "sum"), "self.sum", 7),
    (("users", "people"), "len(self.people)", 1),
    (("users", "people", "# row", "x: int = 0"), "len(self.people)", 1),
    (("Card", "Visa"), "self.users[1].payment.number", "4"),
    (("int, User]", "int, User | Card]", "User", "Member"), "self.users[1].mail", "a@b"),
]


@pytest.mark.parametrize(("pairs", "seen", "expected"), RENAMINGS)
def test_a_renaming_is_refused_with_a_hint_that_works(first, pairs, seen, expected):
    renamed = advised(refusal(edited(*pairs), first), "renamed")
    second = first.then(edited(*pairs, renamed=renamed))
    second.do(TOUCH.replace("users", "people") if "people" in pairs else TOUCH)
    assert second.see(seen) == expected
    assert assert_rolls_back(second).then(second.source).see(seen) == expected
    assert advised(refusal(edited(*pairs), second), "renamed") == renamed


@pytest.mark.parametrize(
    ("name", "owner", "seen"),
    [("users", "", "self.{}[1].age"), ("plan", "User.", "self.users[1].{}")],
)
def test_renamings_can_be_chained(first, name, owner, seen):
    expected, hint = first.see(seen.format(name)), {f"{owner}second": name}
    second = first.then(edited(name, "second", renamed=hint)).then(FIRST)
    last = {f"{owner}third": "second"}
    shortened = advised(refusal(edited(name, "third", renamed=last), second), "renamed")
    for renamed in hint | last, shortened:
        third = second.then(edited(name, "third", renamed=renamed))
        assert third.see(seen.format("third")) == expected


@pytest.mark.parametrize(
    ("pairs", "renamed"),
    [
        (("users", "people"), {"people": "usres"}),
        (("users: Table[int, User]", "people: Table[str, int]"), {"people": "usres"}),
        (("users", "people", "# row", "x: int = dataclasses.field(kw_only=True)"), {}),
        (("users", "people", "# class", "@migration(2)\n    def other(self): ..."), {}),
    ],
)
def test_a_renamed_table_never_begins_empty(first, pairs, renamed):
    version = 1 + ("# class" in pairs)
    text = refusal(edited(*pairs, renamed=renamed, version=version), first)
    assert advised(text, "renamed") == {"people": "users"}


def test_a_renaming_is_noticed_after_a_rollback_has_hidden_the_field(first):
    back = first.then(edited("# row", "phone: str = ''")).then(FIRST)
    text = refusal(edited("# row", "mobile: str = ''"), back)
    assert advised(text, "renamed") == {"User.mobile": "phone"}


def test_the_name_of_a_renamed_field_can_be_used_again(first):
    pairs, renamed = ("total", "old_total", "# class", "total: str = 'a'"), {"old_total": "total"}
    renamed |= advised(refusal(edited(*pairs, renamed=renamed), first), "renamed")
    second = first.then(edited(*pairs, renamed=renamed))
    assert second.see("self.old_total, self.total") == (7, "a")


@pytest.mark.parametrize(
    ("pairs", "seen", "expected"),
    [(("plan", "note"), "self.users[1].note", "free"), (("total", "count"), "self.count", 0)],
)
def test_a_field_that_replaces_one_of_its_type_needs_retired(first, pairs, seen, expected):
    retired = advised(refusal(edited(*pairs), first), "retired")
    second = first.then(edited(*pairs, retired=retired)).do(TOUCH)
    assert second.see(seen) == expected
    assert_rolls_back(second)


def test_a_field_may_be_added_in_the_release_after_one_of_its_type_was_deleted(first):
    second = first.then(edited('    plan: str = "free"\n', "", "    total: int = 0\n", ""))
    assert second.then(edited("plan", "note", "total", "count")).see("self.count") == 0


@pytest.mark.parametrize(
    ("pairs", "change"),
    [
        (("PAID = enum.auto()", "PAID = enum.auto()\n    SENT = 3"), "state = State.SENT"),
        (("age: int", "age: float"), "age = 0.5"),
        (("age: int", "age: int | None"), "age = None"),
        (("mail: str", "mail: date | str"), "mail = date.min"),
        (("Card | Cash", "Card | Cash | dict[str, str]"), "payment = {'number': '5'}"),
    ],
)
def test_an_older_release_keeps_a_value_that_it_cannot_read(first, pairs, change):
    second = first.then(edited(*pairs)).do(f"self.users[1].{change}")
    back = second.then(FIRST).do("self.total += 1")
    assert back.failure(TOUCH).startswith("unreadable-row: users[...].")
    assert repr(back.then(second.source).see("self.users[1]")) == repr(second.see("self.users[1]"))


@pytest.mark.parametrize(
    ("pairs", "text"),
    [
        (("NEW = ", "DRAFT = enum.auto()\n    NEW = "), "users.state: NEW had the value 1: give"),
        (("    PAID = enum.auto()\n", ""), "users.state: rows may hold 2: keep that member"),
        (("age: int", "age: str"), "users.age was int, and is str"),
        (("Card | Cash", "Card"), "users.payment was Card | Cash, and is Card"),
        (("born: date", "born: datetime"), "users.born was date, and is datetime"),
        (("born: date", "born: Any"), "users.born was date, and is any"),
        (("Table[int,", "Table[float,"), "the keys of users were int, and are float"),
        (("Table[int, User]", "dict[int, User] = {}"), "self.former('users')"),
    ],
)
def test_code_that_would_misread_does_not_start(first, pairs, text):
    assert text in refusal(edited(*pairs), first)


@pytest.mark.parametrize(
    ("kind", "other", "value"), [("float", "Level", "Level.LOW"), ("Decimal", "float", "0.1")]
)
def test_an_older_release_does_not_take_a_newer_member_for_its_own_number(kind, other, value):
    source = "class Level(enum.Enum):\n    LOW = 1\n@dataclass\nclass Row:\n    n: {}\n"
    source += "class App(Durable):\n    rows: Table[int, Row]"
    second = Release(source.format(kind)).then(source.format(f"{kind} | {other}"))
    back = second.do(f"self.rows[1] = Row({value})").then(source.format(kind))
    assert back.failure("self.rows[1]").startswith("unreadable-row")


def test_the_parts_of_a_key_cannot_change_places():
    source = (
        "class At(NamedTuple):\n    x: int\n    y: int\nclass App(Durable):\n    t: Table[At, int]"
    )
    text = refusal(edited("x: int\n    y", "y: int\n    x", source=source), Release(source))
    assert "the keys of t: x had the position 0" in text


def test_each_place_of_a_class_has_its_own_history(first):
    second = first.then(edited("number: str", "number: str\n    pin: int = 1"))
    pairs = "number: str", "number: str\n    pin: int = 2", "# row", "spare: Card | None = None"
    assert second.then(edited(*pairs)).see("self.users[1].payment.pin") == 1


def test_a_node_whose_types_no_longer_fit_fails_only_the_calls_of_that_field(first):
    follower = Release(edited("age: int", "age: int | str"), first, follows=True)
    follower.machine.restore(first.then(edited("age: int", "age: int | None")).machine.snapshot())
    assert follower.see("self.total") == 7
    with pytest.raises(CommandError, match=r"users\.age was int \| None"):
        follower.see("len(self.users)")


def test_an_older_release_does_not_take_a_newer_record_for_its_own():
    source = """
@dataclass
class Payment:
    cents: int
@dataclass
class Refund:
    cents: int
class App(Durable):
    entries: Table[int, Payment]
"""
    newer = Release(source).then(source.replace("Payment]", "Payment | Refund]"))
    older = newer.do("self.entries.update({1: Payment(5), 2: Refund(5)})").then(source)
    assert older.see("self.entries[1] == Payment(5)")
    assert older.failure("self.entries[2]").startswith("unreadable-row")


def test_a_new_member_does_not_take_over_the_rows_of_a_deleted_one():
    source = "class State(enum.Enum):\n    {}\nclass App(Durable):\n    states: Table[int, State]"
    first = Release(source.format("PAID = enum.auto()")).do("self.states[1] = State.PAID")
    last = source.format("SETTLED = enum.auto()")
    assert "`PAID = SETTLED`" in refusal(last, first)
    third = first.then(source.format("SETTLED = enum.auto(); PAID = SETTLED")).then(last)
    assert third.see("self.states[1].name") == "SETTLED"
    assert third.then(first.source).see("self.states[1].name") == "PAID"
    Release(source.format("PAID = 'paid'")).then(source.format("SETTLED = 'paid'"))


@pytest.mark.parametrize("step", [1, -1])
def test_a_literal_of_booleans_and_one_of_numbers_cannot_replace_each_other(step):
    source = "class App(Durable):\n    rows: Table[int, Literal[{}]]"
    before, after = ["False, True", "0, 1"][::step]
    assert "rows was Literal[" in refusal(source.format(after), Release(source.format(before)))
