"""The check agrees with a cluster for each row of the guide's table, and for other usual edits."""

import json
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.objects.release.deploys import Deploy, checked, described, outcome
from tests.objects.release.shop import call, keywords, method, migration, shop

GUIDE = Path(__file__).parents[3] / "docs/howto/edits.md"


class Case(NamedTuple):
    """The `edits` of the shop, which has had the edits `before`.

    `first` is who is deployed first, or "" if something breaks. The report `says` that text.
    """

    first: str
    says: str
    edits: tuple[str, ...]
    before: tuple[str, ...] = ()


def case(first, says, *edits, before=()):
    return Case(first, says, edits, before)


NEW_QUERY = *method("@query", "def total(self) -> int: return 7"), *call("app.total()")
NO_COUNT = "@query\n    def count", "def count", "assert app.count(Filter(least=3)) == 3", ""
NO_NOTE = '    note: str = ""\n', "", ' note="n",', ""
NO_VISITS = "    visits: Table[int, int]\n", "", "self.visits[0] = 1", ""
DECIMAL = "price: str", "price: Decimal", '"9.50"', 'Decimal("9.50")'
TO_DECIMAL = migration('convert_rows(self.orders, lambda it: {"price": Decimal(it["price"])})')
SMS = (
    *("class Unknown", "@dataclass\nclass Sms:\n    number: int\nclass Unknown"),
    *("self.start_timer", 'self.enqueue("mail", Sms(1))\n        self.start_timer'),
)
SMS_HANDLER = "# handlers", '@worker.handler("mail")\ndef text(job: BlockingItem[Sms]): ...'
MODEL = "@dataclass(kw_only=True)\nclass Order:", "class Order(pydantic.BaseModel):"
SWEEP = method("@command(every=datetime.resolution * 10**9)", "def sweep(self) -> None: ...")
SIZE = "= Status.OPEN\n", "= Status.OPEN\n    size: int = 1\n"
COPY = "to: str\n", "to: str\n    cc: str = ''\n"
UUID_FIELD = "ref: UUID = field(default_factory=uuid4)"
UUIDS = "import pydantic", "import pydantic\nfrom dataclasses import field\nfrom uuid import *"
SHORT = *MODEL, "customer: str", "customer: str = pydantic.Field(max_length=4)"
LEVEL = (
    *("class Unknown", "class Level(enum.Enum):\n    LOW = 1\n    HIGH = 2\nclass Unknown"),
    *method("@query", "def name(self, level: Level) -> str: return level.name"),
    *call("assert app.name(Level.HIGH) == 'HIGH'"),
)

ROWS = {
    "Add a command, query, optional argument or refusal": [
        case("nodes", "total() is new", *NEW_QUERY),
        case(
            *("nodes", "The argument by of visit() is new"),
            *("day: date)", "day: date, by: int = 1)", "1, 2))", "1, 2), 2)"),
        ),
        case(
            *("nodes", "Older callers get it as Unknown"),
            *("class App", "class Gone(Unknown): ...\nclass App", "raise Unknown", "raise Gone"),
        ),
    ],
    "Delete a command, query or argument": [
        case("callers", "older callers can fail in count()", *NO_COUNT),
        case(
            "", "cannot go first, because they need the new nodes for total.", *NO_COUNT, *NEW_QUERY
        ),
        case("", "day of visit() is deleted", ", day: date", "", "date(2030, 1, 2)", ""),
        case(
            *("callers", "by of visit() is deleted"),
            *(", by: int = 1", "", "1, 2), 2)", "1, 2))"),
            before=("day: date)", "day: date, by: int = 1)", "1, 2))", "1, 2), 2)"),
        ),
    ],
    "Add a required argument, rename an argument, or change the type of an argument or result": [
        case("", "give it a default", "day: date)", "day: date, by: int)", "1, 2))", "1, 2), 2)"),
        case("", "older callers can fail in visit()", "day: date", "when: date"),
        case("", "was date, and is int", "day: date", "day: int", "date(2030, 1, 2)", "5"),
        case(
            *("", "The result of visit() was int, and is str"),
            *("date) -> int", "date) -> str", "return 1", "return '1'", "2)) == 1", "2)) == '1'"),
        ),
        case(
            *("", "No pending timer or pass calls remind()"),
            *("key: int", "key: int, tone: str", "remind, number", "remind, number, ''"),
        ),
    ],
    "Change a constraint, such as `max_length`": [
        case(
            *("nodes", "Only then go beyond max_length=4 in Order.customer", "=4", "=8"),
            *('customer="ada"', 'customer="ada" * (1 + is_free)'),
            before=SHORT,
        ),
        case("nodes", "Order.customer fits max_length=3", "=4", "=3", before=SHORT),
    ],
    "Add or change a validator": [
        case(
            *("nodes", "Nothing"),
            *(
                "    street: str\n",
                "    street: str\n    def __post_init__(self): assert self.street\n",
            ),
        )
    ],
    "Turn a query into a command, or the reverse": [
        case(
            "nodes",
            "was a query, and is a command",
            "@query\n    def count",
            "@command\n    def count",
        ),
        case(
            *("nodes", "was a command, and is a query"),
            *("@command\n    def visit", "@query\n    def visit", "self.visits[0] = 1", ""),
        ),
    ],
    "Add, change or delete an index or a schedule": [
        case(
            "nodes", "The index by_price is new", "by_name", "by_price", "it.customer", "it.price"
        ),
        case("nodes", "has changed", "Index[str", "Index[int", "it.customer", "len(it.customer)"),
        case("nodes", "sweep() is new, with a schedule", *SWEEP),
    ],
    "Add a table, or a field with a constant default": [
        case("nodes", "tags is new", "    by_name", "    tags: Table[str, str]\n    by_name"),
        case(
            "nodes",
            "Deploy every caller that writes Address before you store values in it",
            *("street: str\n", "street: str\n    flat: int = 0\n"),
            *('Address("A")', 'Address("A", 4 * is_free)'),
        ),
        case(
            *("", "stored rows may lack orders.address.flat"),
            *(
                "street: str\n",
                "street: str\n    flat: int\n",
                '"A")',
                '"A", 1)',
                '"B")',
                '"B", 1)',
            ),
        ),
    ],
    "Change the default of a record's field": [
        case("nodes", "has the new default 'x'", 'str = ""', 'str = "x"')
    ],
    "Change the default of a field of the class": [
        case(
            "",
            "the constant FEE",
            "fee: int = 5",
            "fee: int = 6",
            before=("    by_name", "    fee: int = 5\n    by_name"),
        )
    ],
    "Delete a table, or a field that has a default": [
        case("nodes", "visits is deleted", *NO_VISITS),
        case("nodes", "Order.note is deleted", *NO_NOTE),
    ],
    "Add a deleted field again": [
        case(
            *("nodes", "fits the fields and types that earlier or rolled-back releases have left"),
            *("= Status.OPEN\n", '= Status.OPEN\n    note: str = ""\n'),
            before=NO_NOTE,
        )
    ],
    "Add a field to a job's class": [
        case("workers", "Mail.copies is new", "to: str\n", "to: str\n    copies: int = 1\n"),
        case(
            *("", "New workers can fail at the jobs"),
            *("to: str\n", "to: str\n    copies: int\n", 'to="ada"', 'to="ada", copies=1'),
        ),
    ],
    "Change a type in a job's class": [
        case(
            "", "was str, and is int", "to: str", "to: int", 'to="ada"', "to=1", 'to == "ada"', "to"
        ),
        case(
            *("workers", "Older workers cannot run such jobs", "to: str", "to: str | None"),
            *('to="ada"', "to=None", 'to == "ada"', "to != 1"),
        ),
    ],
    "Add a class of jobs to a queue": [
        case("workers", "Sms jobs, which are new", *SMS, *SMS_HANDLER),
        case("", "No worker has a handler for Sms jobs", *SMS),
    ],
    "Change a table that has no rows, on a single node such as `raft dev`": [
        # The check is for a cluster with data.
        case("", "A node would refuse", "Table[int, int]", "Table[int, str]", "[0] = 1", "[0] = ''")
    ],
    "Rename a row's class, or make it a pydantic model": [
        case("nodes", "was Address, and is Place", "Address", "Place"),
        case("nodes", "Nothing", *MODEL),
    ],
    "Rename a field, a table, a method, a migration, a refusal, or a class of jobs or in a union": [
        case(
            "nodes",
            "was named note",
            "note",
            "remark",
            *keywords("renamed={'Order.remark': 'note'}"),
        ),
        case("", "renamed={'Order.remark': 'note'}", "note", "remark"),
        case(
            "nodes", "was named visits", "visits", "calls", *keywords("renamed={'calls': 'visits'}")
        ),
        case("", "renamed={'calls': 'visits'}", "visits", "calls"),
        case(
            "nodes",
            "count() is now tally()",
            "count",
            "tally",
            *keywords("renamed={'tally': 'count'}"),
        ),
        case("", "renamed={'tally': 'count'}", "count", "tally"),
        case("nodes", "and is Letter", "Mail", "Letter", *keywords("renamed={'Letter': 'Mail'}")),
        case("", "renamed={'Letter': 'Mail'}", "Mail", "Letter"),
        case("nodes", "another name", "Unknown", "Lost", *keywords("renamed={'Lost': 'Unknown'}")),
        case("", "renamed={'Lost': 'Unknown'}", "Unknown", "Lost"),
        case("", "renamed={'Filter.lowest': 'least'}", "least", "lowest"),
    ],
    "Delete a field or a job's class, and add another one in its place": [
        case(
            *("nodes", "Order.tag is new", *NO_NOTE),
            *("= Status.OPEN\n", '= Status.OPEN\n    tag: str = ""\n'),
            *keywords("retired=['Order.note']"),
        )
    ],
    "Delete a row's field that has no default": [
        case("nodes", "is now optional", "price: str", 'price: str = ""'),
        case("", "give it a constant default", "    price: str\n", "", ' price="9.50",', ""),
    ],
    "Add an enum member, or widen a type": [
        case(
            *("nodes", "Only then store Status.SENT in Order.status"),
            *("PAID = 2\n", "PAID = 2\n    SENT = 3\n"),
            *("=Status.PAID", "=Status.SENT if is_free else Status.PAID"),
        ),
        case(
            *("nodes", "Only then store None in Order.price", "price: str", "price: str | None"),
            *('"9.50"', 'None if is_free else "9.50"'),
        ),
        case(
            *("callers", "So the callers go first", "Filter) -> int", "Filter) -> int | None"),
            *("return wanted.least", "return None", "3)) == 3", "3)) in (3, None)"),
        ),
        case(
            *("", "could be taken for another one", "day: date", "day: date | str"),
            *("return 1", "return int(day != '2030-01-02')"),
            *call("app.visit('today')"),
        ),
    ],
    "Compute a new field for the stored rows": [
        case(
            *(
                "nodes",
                "Order.cents is new",
                "= Status.OPEN\n",
                "= Status.OPEN\n    cents: int = 0\n",
            ),
            *method("@command", "def fill(self, key: int) -> None: self.orders[key].cents = 950"),
            *call("is_free and app.fill(1)"),
        )
    ],
    "Change a type or a key, or delete an enum member": [
        case("nodes", "Each value of Order.price is a valid Decimal", *DECIMAL, *TO_DECIMAL),
        case("", "A node would refuse", *DECIMAL),
        case(
            "",
            "does not convert orders, and would fail",
            *DECIMAL,
            *migration("self.visits.clear()"),
        ),
        case(
            *("nodes", "The migration converts visits"),
            *("Table[int, int]", "Table[str, int]", "visits[0]", "visits['0']"),
            *migration("self.visits.update((str(k), v) for k, v in self.former('visits'))"),
        ),
        case(
            *(
                "",
                "Order.status loses Status.PAID",
                "    PAID = 2\n",
                "",
                "Status.PAID",
                "Status.OPEN",
            ),
            *migration("convert_rows(self.orders, lambda it: {'status': Status.OPEN})"),
        ),
        case(
            "",
            "Order.note is replaced by migration 2. On the new nodes, older callers can fail in "
            "find() and place(). To avoid that, first deploy a release that has both fields.",
            *('note: str = ""', "notes: tuple[str, ...] = ()", 'note="n"', 'notes=("n",)'),
            *migration("convert_rows(self.orders, lambda it: {'notes': (it['note'],)})"),
        ),
    ],
}
OTHERS = [
    case("nodes", "No pending timer or pass calls place()", *NO_NOTE),
    case("nodes", "Nothing"),
    case("", "Write version=2 again", ", version=2", "", before=keywords("version=2")),
    case("", "Write @migration(2)", *keywords("version=2")),
    case(
        *("nodes", "After the switch, you cannot", *keywords("version=2")),
        *method("@migration(2)", "def convert(self): ..."),
    ),
    case(
        *("", "Put the deleted migrations back", *keywords("version=3")),
        *method("@migration(3)", "def convert(self): ..."),
    ),
    case("", "had the value 2", "OPEN = 1\n    PAID = 2", "OPEN = 1\n    NEW = 2\n    PAID = 3"),
    case(
        "nodes",
        "Filter.most is new",
        "least: int = 0",
        "least: int = 0\n    most: str = ''",
        "least=3",
        "3, 'x'",
    ),
    case(
        *("callers", "Filter.most is deleted", "\n    most: str = ''", "", "3, 'x'", "3"),
        before=("least: int = 0", "least: int = 0\n    most: str = ''", "least=3", "3, 'x'"),
    ),
    case("callers", "is now required", "least: int = 0", "least: int"),
    case(
        *("callers", "older callers can fail in place()", *NO_NOTE),
        *keywords("retired=['Order.note']"),
        *migration("pass"),
    ),
    case(
        *("nodes", "When the queue 'mail' has no Sms jobs, deploy the workers"),
        *(SMS[3], SMS[2], *SMS_HANDLER[::-1]),
        before=(*SMS, *SMS_HANDLER),
    ),
    case("nodes", "The queue 'post' has Mail jobs", '"mail"', '"post"'),
    case(
        *("workers", "Mail.to is deleted", "    to: str\n", "    pass\n", 'to="ada"', ""),
        *('job.value.to == "ada"', "job"),
    ),
    case(
        *(
            "workers",
            "Sms jobs, which are new",
            *SMS,
            "class Sms:\n    number: int",
            "class Sms(Mail): ...",
        ),
        *("Sms(1)", "Sms('ada')"),
    ),
    case(
        "nodes",
        "No caller calls sweep()",
        "sweep",
        "tidy",
        *keywords("retired=['sweep']"),
        before=SWEEP,
    ),
    case("nodes", "Its schedule ends by itself", *SWEEP[::-1], before=SWEEP),
    case("callers", "Until the nodes are deployed, no caller calls sweep()", *SWEEP, *NO_COUNT),
    case("nodes", "New callers need the new nodes", "size: int", "size: float", before=SIZE),
    case("", "new nodes for Order.size", "size: int", "size: float", *NO_COUNT, before=SIZE),
    case(
        *("", "new nodes for Order.size", "tuple[int", "tuple[float", *NO_COUNT),
        before=(*SIZE, "size: int = 1", "size: tuple[int, ...] = (1,)"),
    ),
    case(
        "callers", "Only then store float", "size: int", "size: int | float", *NO_COUNT, before=SIZE
    ),
    case(
        *(
            "nodes",
            "Order.ref is new",
            *UUIDS,
            "= Status.OPEN\n",
            f"= Status.OPEN\n    {UUID_FIELD}\n",
        ),
        *migration("convert_rows(self.orders, lambda it: {'ref': uuid4()})"),
    ),
    case(
        *("", "Address.ref is new", *UUIDS, "street: str\n", f"street: str\n    {UUID_FIELD}\n"),
        *migration("convert_rows(self.orders, lambda it: {'address': {'ref': uuid4()}})"),
    ),
    case("nodes", "Filter.ref is new", *UUIDS, "int = 0\n", f"int = 0\n    {UUID_FIELD}\n"),
    case(
        *("", "changes its meaning: values of Level belong to other members"),
        *("LOW = 1\n    HIGH = 2", "LOW = 2\n    HIGH = 1"),
        before=LEVEL,
    ),
    case("nodes", "Otherwise calls that use orders fail with stored-types", *DECIMAL, *TO_DECIMAL),
    case("nodes", "or use keep_serving=True", *migration("self.visits.clear()")),
    case("workers", "Older workers ignore Mail.cc in", *COPY),
    case("nodes", "roll back at any time", *NEW_QUERY),
    case("nodes", "jobs can do without Mail.cc", *COPY, *NEW_QUERY),
    case("nodes", "later releases must keep the wider types", "price: str", "price: str | None"),
    case("nodes", "A call without the argument note of visit()", "date)", "date, note: str = '')"),
    case("nodes", "Only then store values in Order.size", *SIZE, "date)", "date, big: int = 0)"),
    case(
        *("nodes", "Only then store values in Sale.size", *SIZE),
        before=(
            *("class Unknown", "@dataclass(kw_only=True)\nclass Sale(Order): ...\nclass Unknown"),
            *("    by_name", "    sales: Table[int, Sale]\n    by_name"),
        ),
    ),
]
CASES = [each for cases in (*ROWS.values(), OTHERS) for each in cases]
IN_CI = CASES[::18]


def name_of(case):
    return case.says[:40]


def releases(case):
    return shop(*case.before), shop(*case.before, *case.edits)


def use(module, proxy, is_free):
    module.use(proxy, is_free)


def test_each_row_of_the_guide_has_a_case():
    section = GUIDE.read_text().partition("## What each edit needs")[2].partition("\n## ")[0]
    simple, _, table = section.partition("| --- | --- |\n")
    edits = [line[2:].partition(".")[0] for line in simple.splitlines() if line.startswith("- ")]
    edits += [line[2:].partition(" | ")[0] for line in table.splitlines()]
    assert sorted(edits) == sorted(ROWS)


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_the_report_names_the_edit_and_who_goes_first(case):
    old, new = releases(case)
    report = checked(old, new)
    texts = [it for each in report.changes for it in (each.text, each.remedy) if it] or ["Nothing"]
    assert case.says in " ".join([*texts, *report.conditions, *report.plan])
    order = [each for each in report.order if each != "workers" or case.first == "workers"]
    assert (order[0] if report.ok else "") == case.first


@pytest.mark.slow
@pytest.mark.parametrize(
    "case",
    [it if it in IN_CI else pytest.param(it, marks=pytest.mark.deep) for it in CASES],
    ids=name_of,
)
def test_a_cluster_agrees_with_the_verdict(case):
    assert outcome(*releases(case), lambda: use) == ("clean" if case.first else "true 1")


@pytest.mark.slow
@pytest.mark.parametrize(
    "case",
    [
        it if it in IN_CI else pytest.param(it, marks=pytest.mark.deep)
        for it in CASES
        if not it.first
    ],
    ids=name_of,
)
def test_nothing_fails_in_a_plan_with_a_pause(case):
    old, new = releases(case)
    report = checked(old, new)
    assert (report.ok, report.verdict == "safe") == (False, False)
    # The shop always has a pending timer.
    if report.verdict == "safe-with-pause" and "calls remind()" not in str(report.conditions):
        assert report.plan[0].startswith("Stop the callers")
        assert Deploy(old, new, use, report).failure_with_pause() is None


@pytest.mark.slow
def test_a_new_value_that_does_not_wait_fails_an_older_caller():
    old, new = releases(ROWS["Add a table, or a field with a constant default"][1])
    deploy = Deploy(old, new, use, checked(old, new))
    deploy.is_free = True
    assert "would reset Address.flat" in str(deploy.failure(deploy.report.order))


@pytest.mark.slow
def test_a_queue_that_loses_its_last_handler_is_a_break():
    # No attempt fails, but these jobs never run.
    report = checked(shop(), shop('handler("mail")', 'handler("post")'))
    assert [each.name for each in report.changes if each.verdict == "breaks"] == ["mail.Mail"]


REFERS = (
    "    by_name",
    (
        "    days: Table[int, int]\n"
        '    by_order = Index[int, int, int]("visits", lambda key, _: key, references="orders")\n'
        "    by_name"
    ),
)
UNCHECKED = ', references="orders"', ""
RENAMED = (
    *("    orders:", "    sales:", '"orders"', '"sales"', "self.orders", "self.sales"),
    *keywords("renamed={'sales': 'orders'}"),
)


@pytest.mark.parametrize(
    ("before", "after", "is_assumed"),
    [
        ((), REFERS, True),
        ((*REFERS, *UNCHECKED), REFERS, True),
        (REFERS, (*REFERS, 'references="orders"', 'references="days"'), True),
        (REFERS, (*REFERS, "references=", "unique=True, references="), False),
        (REFERS, (*REFERS, *UNCHECKED), False),
        (REFERS, (*REFERS, *RENAMED), False),
    ],
)
def test_a_new_or_changed_reference_has_a_condition(before, after, is_assumed):
    report = checked(shop(*before), shop(*after))
    condition = "No caller stores or deletes rows in an order that by_order now refuses."
    assert (report.ok, condition in " ".join(report.conditions)) == (True, is_assumed)


def test_only_an_index_with_a_reference_has_one_in_the_description():
    assert json.loads(described(shop(*REFERS))[0].text())["indexes"] == {
        "by_name": {"table": "orders", "type": "str"},
        "by_order": {"table": "visits", "type": "int", "references": "orders"},
    }


TEXT = "day: date)", "day: date, text: str = '')"


@pytest.mark.parametrize(
    ("before", "edits"),
    [
        ((), TEXT),
        (TEXT, TEXT[::-1]),
        ((), (*TEXT, "    by_name", "    audit: Table[int, str]\n    by_name")),
    ],
    ids=["new", "deleted", "beside a new table"],
)
def test_an_optional_argument_may_be_stored_under_another_name(before, edits):
    report = checked(shop(*before), shop(*before, *edits))
    assert report.conditions[0].startswith("A call without the argument text of visit() resets")
    assert "Only then" not in str(report.plan)


@pytest.mark.parametrize(
    ("name", "field"), [("text", "size"), ("street", "street")], ids=["other name", "same name"]
)
def test_a_new_field_does_not_hide_that_an_argument_may_reset_an_existing_one(name, field):
    argument = "day: date)", f"day: date, {name}: str = '')"
    added = "= Status.OPEN\n", f"= Status.OPEN\n    {field}: str = ''\n"
    waits, resets = checked(shop(), shop(*argument, *added)).conditions[:2]
    assert waits.startswith(f"Nothing stores values in Order.{field} until")
    assert resets.startswith(f"A call without the argument {name} of visit() resets")


@pytest.mark.slow
def test_no_job_runs_without_its_new_field():
    before = (
        *("worker = Worker()", "worker = Worker()\nsent = []"),
        *('assert job.value.to == "ada"', "sent.append(job.value)"),
    )
    old, new = shop(*before), shop(*before, *COPY, 'to="ada"', 'to="ada", cc="bob"')
    report = checked(old, new)
    deploy = Deploy(old, new, use, report)
    with deploy.started():
        for party in report.order:
            if party == "workers":
                deploy.running[party] = [new]
            elif party == "nodes":
                old.worker.drain(deploy.cluster)
                old.sent.clear()
                deploy.cluster.deploy(new.App)
            deploy.traffic()
            deploy.traffic()
    assert old.sent == []
    assert new.sent[-1].cc == "bob"


def test_an_edit_of_a_class_is_not_repeated_for_a_default_of_that_class():
    before = "@dataclass\nclass Address:", "@dataclass(frozen=True)\nclass Address:"
    before += "address: Address", "address: Address = Address('A')"
    old = shop(*before)
    edited = shop(*before, "street: str", "street: str\n    flat: int = 0")
    assert [each.name for each in checked(old, edited).changes] == ["Address.flat"]
    edited = shop(*before, "Address('A')", "Address('B')")
    assert [each.name for each in checked(old, edited).changes] == ["Order.address"]
