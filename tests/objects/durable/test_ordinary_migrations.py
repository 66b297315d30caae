"""Ordinary migrations store what their authors mean, and the harmful ones are refused."""

import sys

import pytest

from raft.internal_interfaces import SwitchFailed
from raft.objects.durable.schema.evolution import recorded_in
from raft.objects.durable.state.store import TYPES
from raft.objects.durable.values import pack
from raft.objects.replay import describe_samples
from tests.objects.durable.releases import Release
from tests.objects.durable.test_migrations import migrating

SHOP = """
MAPS, Map = (dict, list), collections.abc.Mapping
class Rank(enum.IntEnum):
    LOW = 1; HIGH = 2
class State(enum.Enum):
    OPEN = "open"; SHUT = "shut"
@dataclass(frozen=True, order=True)
class Line:
    name: str
    price: int
class Name(NamedTuple):
    first: str
    last: str
@dataclass
class Order:
    name: Name
    lines: list[Line]
    rank: Rank
    state: Literal["open", "shut"]
    counts: dict[Line, int]
    ranks: set[Rank]
    note: str = ""
class App(Durable):
    orders: Table[int, Order]
    by_rank: Table[Rank, str]
    credits: Table[str, Decimal]
    total: Decimal = Decimal(0)
    @command
    def ring(self, rank: Rank, amount: Decimal, id: UUID) -> None: ...
"""
FILL = """
for n, rank in enumerate(Rank):
    lines = [Line('b', n), Line('a', 5)]
    self.orders[n] = Order(Name('Ada', 'L'), lines, rank, 'open', {lines[1]: 1}, {rank})
    self.by_rank[rank] = rank.name
self.credits.update(A=Decimal('1.5'), a=Decimal(2))
self.total = Decimal(5)
"""
RING = "self.start_timer('t', 9, self.ring, Rank.HIGH, Decimal(5), UUID(int=1))"
RENUMBERED = "HIGH = 2", "MID = 2; HIGH = 3"
PRICES = "price: int", "price: float | None", "name: str", "name: str | None"
TAXED = "price: int", "price: int\n    tax: int = 0"
ENUM = 'Literal["open", "shut"]', "State"
RETYPED = 'note: str = ""', "note: int = 0"
ROWS = "convert_rows(self.orders, lambda row: %s)"
RANKS = ROWS % "{'rank': row.rank, 'ranks': [*row.ranks] and {Rank[it.name] for it in row.ranks}}"
KEYS = "convert_rows(self.by_rank, new_key=lambda key, row: key)"
LOWER = """former = self.former('credits'); self.credits.clear()
        for key, it in former: self.credits[key.lower()] = self.credits.get(key.lower(), 0) + it"""
MERGE = """former = self.former('orders'); self.orders.clear()
        for key, row in former:
            if 0 in self.orders: self.orders[0].lines.extend(row.lines)
            else: self.orders[0] = row"""


@pytest.fixture(scope="module")
def first():
    # Only data without a history of its enums lets a migration renumber `Rank`.
    return Release(SHOP).do(FILL).as_of_0_12()


def second(first, edits, body):
    source = first.source
    for old, new in zip(edits[::2], edits[1::2], strict=True):
        source = source.replace(old, new)
    (release := first.then(migrating(source, body))).migrate()
    return release


@pytest.mark.parametrize(
    ("edits", "body", "fact"),
    [
        (ENUM, ROWS % "{'note': str(row.state == 'open')}", "row.note == 'True'"),
        (ENUM, ROWS % "{'state': State(row.state)}", "row.state is State.OPEN"),
        ((), ROWS % "{'note': ' '.join(row.name)}", "row.note == 'Ada L'"),
        ((), ROWS % "{'note': str(row.lines[1])}", "row.note == repr(Line('a', 5))"),
        ((), ROWS % "{'lines': sorted(row.lines)}", "row.lines[0].name == 'a'"),
        (TAXED, ROWS % "{'lines': sorted(row.lines)}", "row.lines[0].name == 'a'"),
        (TAXED, ROWS % "{'counts': dict.fromkeys(row.lines, 2)}", "row.counts[Line('a', 5)] == 2"),
        (PRICES, ROWS % "{'note': str(row.counts[row.lines[1]])}", "row.note == '1'"),
        (PRICES, ROWS % "{'note': str(row.lines[1].price)}", "row.note == '5'"),
        (RENUMBERED, f"{RANKS}; {KEYS}", "row.rank is Rank.HIGH and row.ranks == {Rank.HIGH}"),
        (RENUMBERED, f"{RANKS}; {KEYS}", "self.by_rank[Rank.HIGH] == 'HIGH'"),
        ((), ROWS % "{'note': str(isinstance(row['lines'][0], dict))}", "row.note == 'True'"),
        (
            (),
            ROWS % "dict(note=str([isinstance(row.counts, dict), isinstance(row.lines[0], Line)]))",
            "row.note == '[True, True]'",
        ),
        ((), MERGE, "len(row.lines) == 4"),
        (TAXED, MERGE, "len(row.lines) == 4"),
        (
            (),
            ROWS % "Order(row.name, row.lines[1:], row.rank, 'shut', row.counts, row.ranks)",
            "row.lines == [Line('a', 5)]",
        ),
        ((), "[(_, total)] = self.former('total'); self.total = total * 2", "self.total == 10"),
        (
            (),
            LOWER,
            "dict(self.credits) == {'a': Decimal('3.5')}",
        ),
        (
            ("Table[int, Order]", "Table[str, Order]"),
            "self.orders.update({str(key): row for key, row in self.former('orders')})",
            "len(self.orders) == 2",
        ),
    ],
)
def test_it_is_accepted(first, edits, body, fact):
    last = "[*self.orders.values()][-1]"
    assert second(first, edits, body).see(f"(lambda row: {fact})({last})") is True


DICT_TESTS = [
    ROWS % "{'note': str(isinstance(row.lines[0], dict))}",
    ROWS % "{'note': str(isinstance(row.name, (dict, str)))}",
    ROWS % "{'note': str([isinstance(it, str | dict) for it in row.lines * 99])}",
    ROWS % "{'note': str(isinstance(row, collections.abc.Mapping))}",
    "match next(iter(self.former('orders')))[1]:\n            case dict(): pass",
    ROWS % "{'note': str(isinstance(row.lines[0], MAPS))}",
    ROWS % "{'note': str(isinstance(row.lines[0], Map))}",
    # The interpreter has specialized the call by the time that it gets a record.
    "[isinstance(it, dict) for it in [*range(999), next(iter(self.former('orders')))[1]]]",
]
SOME = "for key, row in %s:\n            if key: self.orders[key] = row | {'note': 1}"


@pytest.mark.parametrize(
    ("edits", "body", "text"),
    [
        (RETYPED, SOME % "self.former('orders')", "not stored 1 of the 2 former rows of orders"),
        (RETYPED, SOME % "list(self.former('orders'))", r"call self.orders.clear\(\) before"),
        (RENUMBERED, ROWS % "row", "Rank.HIGH had the value 2, and has the value 3"),
        (RENUMBERED, ROWS % "{'rank': Rank(row.rank)}", "could find another member"),
        (RENUMBERED, ROWS % "{'note': row.rank is Rank.LOW}", "compare members with =="),
        (RENUMBERED, "convert_rows(self.by_rank, str)", "would be read as other members"),
        (TAXED, ROWS % "{'note': str(row.lines[1])}", "use its fields"),
        *(((), body, "whether a former record is a dict") for body in DICT_TESTS),
        (RENUMBERED, ROWS % "{'rank': Rank(row.rank.value)}", r"as in Rank\[member.name\]"),
        (RENUMBERED, ROWS % "{'rank': Rank(int(row.rank))}", "values of Rank have changed"),
        (RENUMBERED, ROWS % "{'note': row.rank >= Rank.HIGH.value}", "values of Rank have"),
        (RENUMBERED, "for at, _ in self.former('by_rank'): at == 3", "values of Rank have"),
        ((), ROWS % "{'note': getattr(row.lines[0], 'label', '')}", "compute the value from"),
        ((), ROWS % "dataclasses.asdict(row)", r"write dict\(row\) in place of"),
        ((), ROWS % "dataclasses.replace(row, note='')", r"value} in place of replace"),
        (RENUMBERED, ROWS % "{'note': divmod(row.rank, 2)}", "has changed, use its `name`"),
    ],
)
def test_it_is_refused(first, edits, body, text):
    with pytest.raises(SwitchFailed, match=text):
        second(first, edits, body)


def looked_up(first, expression):
    body = f"""hours = {{Rank.MID: 9, Rank.HIGH: 4}}; numbers = {{2: 4}}
        SEEN.append([{expression} for _, row in self.former('orders')]); {RANKS}; {KEYS}"""
    source = migrating(SHOP.replace(*RENUMBERED), body)
    (release := Release(source, first, keeps_source=True)).migrate()
    return release.module.SEEN.pop()


def test_a_renumbered_member_finds_the_key_of_its_name(first):
    forms = "{Rank.HIGH: 4}.get(row.rank), hours.get(row.rank, 0), row.rank in {Rank.MID}"
    forms += ", {Rank.LOW: 1, Rank.HIGH: 2}[row.rank]"
    assert looked_up(first, f"({forms})") == [(None, 0, False, 1), (4, 4, False, 2)]


@pytest.mark.parametrize("keys", ["{2: 4}", "numbers", "{Rank.LOW: 1, 2: 4}", "dict(numbers)"])
def test_a_renumbered_member_is_not_looked_up_among_numbers(first, keys):
    with pytest.raises(SwitchFailed, match="could find another member or none; use its `name`"):
        looked_up(first, f"{keys}.get(row.rank)")


def test_type_is_refused_where_it_would_tell_former_records_apart():
    source = SHOP.replace("Table[str, Decimal]", "Table[str, Line | Name]")
    first = Release(source).do("self.credits['a'] = Line('a', 1)")
    body = "SEEN.append([%s for _, it in self.former('credits')])"
    with pytest.raises(SwitchFailed, match=r"calls type\(\).*use isinstance"):
        second(first, (), body % "type(it) is Line")
    assert second(first, (), body % "isinstance(it, Line)").module.SEEN.pop() == [True]


@pytest.mark.parametrize("value", ["row", "row.lines", "row.lines[0]", "row.name"])
def test_type_is_refused_for_each_value_whose_class_it_would_not_give(first, value):
    with pytest.raises(SwitchFailed, match=r"calls type\(\).*use isinstance"):
        second(first, (), ROWS % f"{{'note': type({value}).__name__}}")


def test_type_is_accepted_for_a_field_that_has_its_own_class(first):
    body = ROWS % "{'note': type(self).__name__ + type(row.state).__name__ * len(row.lines)}"
    assert second(first, (), body).see("self.orders[0].note") == "Appstrstr"


def test_a_renumbered_member_is_no_number_in_the_dict_of_a_record(first):
    ranks = ROWS % "dict(row) | {'note': str(row['rank'] == Rank.HIGH), 'ranks': set()}"
    row = second(first, RENUMBERED, f"{ranks}; {KEYS}").see("self.orders[1]")
    assert (row.rank.name, row.note) == ("HIGH", "True")


VALUES = """
class Rank(enum.IntEnum):
    LOW = 1; HIGH = 2
class Task(pydantic.BaseModel, use_enum_values=True):
    rank: Rank
    note: str = ""
class App(Durable):
    orders: Table[int, Task]
"""


def test_a_renumbered_value_of_a_model_keeps_its_member():
    first = Release(VALUES).do("self.orders[1] = Task(rank=Rank.HIGH)")
    for rank in "row.rank", "Rank[row.rank.name]":
        body = ROWS % f"{{'rank': {rank}, 'note': str(row.rank == Rank.HIGH)}}"
        found = second(first, RENUMBERED, body).see("dict(self.orders[1])")
        assert found == {"rank": 3, "note": "True"}
    with pytest.raises(SwitchFailed, match=r"write Rank\[value.name\]"):
        second(first, RENUMBERED, ROWS % "{'rank': Rank(row.rank)}")


SEATS = """
class Seat(NamedTuple):
    day: date; line: int; place: int
@dataclass
class Ticket:
    seat: Seat | None = None
    parts: tuple[date, int, int] | None = None
class App(Durable):
    orders: Table[Seat, Ticket]
"""


def test_a_former_key_is_stored_by_the_names_of_its_fields():
    first = Release(SEATS).do("self.orders[Seat(date(2030, 1, 2), 3, 4)] = Ticket()")
    swapped = "line: int; place: int", "place: int; line: int"
    body = """former = self.former('orders'); self.orders.clear()
        for key, row in former: self.orders[key] = row | {'seat': key, 'parts': key}"""
    ((key, row),) = second(first, swapped, body).see("[*self.orders.items()]")
    assert (key.line, key.place, row.seat, row.parts[1:]) == (3, 4, key, (3, 4))
    (key,) = second(first, swapped, KEYS.replace("by_rank", "orders")).see("[*self.orders]")
    assert (key.line, key.place) == (3, 4)
    with pytest.raises(SwitchFailed, match="build it from the fields of the former key"):
        second(first, ("place: int", "place: int; deck: int = 0"), body)


def test_the_arguments_of_a_timer_have_their_former_types():
    first = Release(SHOP).do(RING).as_of_0_12()
    edits = *RENUMBERED, "amount: Decimal", "amount: int"
    changes = "lambda it: {'amount': int(it['amount'] * 2) + it['id'].int}"
    release = second(first, edits, f"convert_timers(self.ring, {changes})")
    ((_, (_, given)),) = release.machine.commands.api.timers.commands()
    assert (given["rank"], given["amount"]) == (3, 11)
    with pytest.raises(SwitchFailed, match="an enum whose members have other values"):
        second(first, RENUMBERED, "pass")


def test_the_types_outlast_a_leader_of_the_new_release_and_follow_a_rollback(first):
    body = ROWS % "{'note': repr(row.state)}"
    led = first.then(migrating(SHOP.replace(*ENUM), body))
    (again := led.then(led.source)).migrate()
    assert again.see("self.orders[0].note") == "'open'"
    back = first.then(SHOP.replace(*ENUM))
    assert second(back, (), body).see("self.orders[0].note") == "<State.OPEN: 'open'>"
    assert second(back.then(SHOP), (), body).see("self.orders[0].note") == "'open'"


def test_a_type_that_a_skipped_release_may_have_changed_is_refused(first):
    source = migrating(SHOP.replace(*ENUM), "pass", ROWS % "{}")
    with pytest.raises(SwitchFailed, match="first upgrade to a release that has only"):
        first.then(source).migrate()


def test_without_recorded_styles_the_classes_count_as_unchanged():
    first = Release(SHOP).do(FILL).do(RING)
    recorded = recorded_in(first.machine.store[TYPES].get(b""))
    recorded.exact = {}
    first._put([(TYPES, b"", pack(recorded))])
    body = ROWS % "{'note': repr((row.state, [*row.name], row.rank, row.lines[1]))}"
    body += "; convert_timers(self.ring, lambda it: SEEN.append(it['amount'] * 2) or {})"
    release = second(first, ENUM, body)
    assert release.module.SEEN == [10]
    expected = "('open', ['Ada', 'L'], <Rank.LOW: 1>, Line(name='a', price=5))"
    assert release.see("self.orders[0].note") == expected


CARDS = {
    "pydantic": """
class Card(pydantic.BaseModel):
    pin: str
    credit: str
    @pydantic.field_validator("pin")
    @classmethod
    def hashed(cls, pin): return pin + "#"
""",
    "dataclass": """
@dataclass
class Card:
    pin: str
    credit: str
    def __post_init__(self): self.pin += "#"
""",
}


def cards(kind):
    source = CARDS[kind] + "class App(Durable):\n    cards: Table[int, Card]\n"
    return Release(source).do("self.cards[1] = Card(pin='1', credit='2')")


@pytest.mark.parametrize(
    ("kind", "changes"),
    [
        ("pydantic", "dict(Card(**row))"),
        ("pydantic", "row | Card(pin=row.pin, credit='3').model_dump()"),
        ("pydantic", "Card.model_validate(dict(row)).model_dump(exclude={'credit'})"),
        ("dataclass", "dataclasses.asdict(Card(**row))"),
        ("dataclass", "vars(Card(row.pin, '3'))"),
    ],
)
@pytest.mark.parametrize(
    "form",
    [
        "convert_rows(self.cards, lambda row: %s)",
        "for key, row in self.former('cards'): self.cards[key] = row | (%s)",
    ],
)
def test_no_validator_changes_a_stored_value_again(kind, changes, form):
    with pytest.raises(SwitchFailed, match="has changed the stored value of pin"):
        second(cards(kind), (), form % changes)
    assert sys.getprofile() is None


CARDS["Struct"] = CARDS["dataclass"].replace("@dataclass\nclass Card", "class Card(Struct)")
CARDS["attrs"] = """
import attrs
@define
class Card:
    pin: str = attrs.field(converter=lambda pin: pin + "#")
    credit: str
"""


def moved(kind, body):
    """Run a migration of a release with a further table, and with a nested record."""
    login = CARDS[kind].replace("Card", "Login")
    holder = "@dataclass\nclass Card:\n    pin: str; credit: str; login: Login | None = None\n"
    fields = "class App(Durable):\n    cards: Table[int, Card]\n    logins: Table[int, Login]\n"
    (release := cards(kind).then(migrating(login + holder + fields, body))).migrate()
    return release


TO_TABLE = "for key, row in self.former('cards'): self.logins[key] = %s"
TO_FIELD = "convert_rows(self.cards, lambda row: {'login': %s})"


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        *((each, TO_TABLE % "Login(pin=row.pin, credit='')") for each in CARDS),
        ("pydantic", TO_TABLE % "Login.model_validate(dict(row))"),
        ("pydantic", TO_TABLE % "Login.model_validate_json(json.dumps(dict(row)))"),
        ("pydantic", TO_FIELD % "Login(**row)"),
        ("dataclass", "[(_, it)] = self.former('cards'); self.logins[1] = Login(it.pin[:], '')"),
    ],
)
def test_no_validator_changes_a_stored_value_that_moves(kind, body):
    with pytest.raises(SwitchFailed, match="constructor of Login has changed a value"):
        moved(kind, "import json\n        " + body)


@pytest.mark.parametrize(
    ("hint", "stored", "change"),
    [
        ("int", "2", "self.it * 500"),
        ("str", "''", "self.it + '#'"),
        ("str", "'old'", "'new' if self.it == 'plain' else 'newer'"),
        ("Rank", "Rank.LOW", "Rank.HIGH"),
    ],
)
def test_a_stored_value_is_not_taken_for_a_constant_of_the_code(hint, stored, change):
    source = SHOP.replace("Table[str, Decimal]", f"Table[str, {hint}]\n    boxes: Table[str, Box]")
    box = (
        f"@dataclass\nclass Box:\n    it: {hint}\n    def __post_init__(self): self.it = {change}\n"
    )
    first = Release(source.replace("class App", box + "class App"))
    body = f"for at, it in self.former('credits'): self.boxes[at] = Box(it); SEEN.append({stored})"
    with pytest.raises(SwitchFailed, match="constructor of Box has changed a value"):
        second(first.do(f"self.credits['a'] = {stored}"), (), body)


def test_a_stored_value_moves_with_its_former_row():
    with pytest.raises(SwitchFailed, match=r'write {"login": row}'):
        moved("pydantic", TO_FIELD % "{'pin': row.pin}")
    assert moved("pydantic", TO_FIELD % "row").see("self.cards[1].login.pin") == "1#"
    assert moved("pydantic", TO_TABLE % "row").see("self.logins[1].pin") == "1#"
    new = moved("pydantic", TO_TABLE % "Login(pin='0000', credit=row.credit)")
    assert new.see("self.logins[1].pin") == "0000#"


@pytest.mark.parametrize("kind", CARDS)
def test_a_migration_may_build_a_further_record_with_validators(kind):
    body = "convert_rows(self.cards, lambda row: {'pin': row.pin + '!'})"
    release = second(cards(kind), (), body + "; self.cards[2] = Card(pin='22', credit='')")
    assert release.see("[it.pin for it in self.cards.values()]") == ["1#!", "22#"]


@pytest.mark.parametrize("kind", CARDS)
def test_a_new_record_may_join_the_former_ones_in_a_list(kind):
    source = CARDS[kind] + "class App(Durable):\n    cards: Table[int, list[Card]]\n"
    first = Release(source).do("self.cards[1] = [Card(pin='1', credit='2')]")
    body = "convert_rows(self.cards, lambda row: [*row, Card(pin='22', credit='')])"
    assert second(first, (), body).see("[it.pin for it in self.cards[1]]") == ["1#", "22#"]


PAID = """
class Plan(enum.Enum):
    FREE = "free"; GOLD = "gold"
class App(Durable):
    plans: Table[int, Plan]
"""


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize(
    "expression", ["it == 'gold'", "{'gold': 1}.get(it)", "it in {'gold'}", "str(it)", "f'{it}'"]
)
def test_a_member_that_is_gone_does_not_silently_differ_from_its_value(expression, is_deleted):
    """Such a member has equalled its value in the migrations of 0.11, but never in a command."""
    first = Release(PAID).do("self.plans[1] = Plan.GOLD")
    gone = PAID[: PAID.index("class App")] if is_deleted else '; GOLD = "gold"'
    edits, body = (gone, "", "int, Plan", "int, str"), "convert_rows(self.plans, lambda it: %s)"
    with pytest.raises(SwitchFailed, match=r"lacks the member Plan\.GOLD, so .* is ambiguous"):
        second(first, edits, body % f"str({expression})")
    grouped = "[each.value for each in Counter([it, it])][0]"
    assert second(first, edits, body % grouped).see("self.plans[1]") == "gold"


def test_a_further_row_may_have_defaults_if_its_model_takes_fields_by_name():
    source = """
class User(pydantic.BaseModel, populate_by_name=True):
    login_count: int = pydantic.Field(0, alias="loginCount")
class App(Durable):
    users: Table[int, User]
"""
    first = Release(source).do("self.users[1] = User(loginCount=3)")
    body = """former = list(self.former('users')); self.users.clear()
        for key, row in former: self.users[key] = User(**row)
        self.users[9] = User()"""
    assert second(first, (), body).see("[it.login_count for it in self.users.values()]") == [3, 0]


def test_a_replay_shows_changed_new_and_lost_rows(first):
    body = ROWS % "{'note': 'n'}" + "; self.credits['b'] = self.credits.pop('A')"
    assert "\n".join(describe_samples(second(first, (), body).samples)).splitlines() == [
        "Changes of orders.note, for example:",
        '  orders[0]: {"note": ""} -> {"note": "n"}',
        '  orders[1]: {"note": ""} -> {"note": "n"}',
        "Gone from credits, for example:",
        "  credits['A']: \"1.5\"",
        "New in credits, for example:",
        "  credits['b']: \"1.5\"",
    ]
