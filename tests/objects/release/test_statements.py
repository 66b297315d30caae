"""Each kind of statement of `raft release check` comes true in a deploy."""

from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from raft.errors import BadConfiguration
from raft.objects import BlockingProxy
from raft.objects.release.changes import Changes
from raft.objects.release.conditions import UNKNOWN_CONSTRAINTS, Condition
from raft.objects.release.description import read
from raft.objects.release.plan import report_on
from raft.testing import InProcessCluster
from tests.objects.release import test_edits as edits
from tests.objects.release.deploys import FAILURES, checked, described
from tests.objects.release.shop import keywords, method, migration, shop

pytestmark = pytest.mark.slow


class Scene:
    """A cluster of the previous release with one order, one job and one timer.

    A script uses these names: `old` and `new` are proxies, `Old` and `New` their modules.
    """

    def __init__(self, cluster, old, new):
        self.cluster, self.Old, self.New = cluster, old, new
        self.old, self.new = (
            type("Remote", (BlockingProxy, it.App), {})(cluster) for it in (old, new)
        )
        self.old.place(1, self.order(old))

    def order(self, module, **changes):
        given = {"customer": "ada", "price": "9.50", "address": module.Address(street="A")}
        return module.Order(**given | changes)

    def deploy(self):
        self.cluster.deploy(self.New.App)
        if self.New.App._version > self.Old.App._version:
            self.cluster.migrate()

    def timer_count(self):
        self.cluster.advance(5)
        return self.cluster.nodes[self.cluster.leader].status()["timer_count"]

    def roll_back(self):
        self.cluster.deploy(self.Old.App)

    @contextmanager
    def fails(self, text):
        with pytest.raises((*FAILURES, BadConfiguration), match=text):
            yield

    def play(self, script):
        names = {at: getattr(self, at) for at in dir(self) if not at.startswith("_")}
        exec(script.replace(" / ", "\n"), globals() | vars(self.Old) | names)


def statement(says, script, *changes, before=()):
    """The report on these edits of the shop `says` a text, and the `script` sees that happen."""
    return pytest.param(says, script, changes, before, id=says[:50])


def refused(says, error, *changes, before=()):
    return statement(says, f"with fails({error!r}): deploy()", *changes, before=before)


def added(line):
    return "    by_name", f"    {line}\n    by_name"


DAY = "date(2030, 1, 2)"
NO_PAID = "    PAID = 2\n", ""
TO_OPEN = migration("convert_rows(self.orders, lambda it: {'status': Status.OPEN})")
SIZED = (
    "day: date)",
    "day: date, size: int = 1)",
    "self.visits[0] = 1",
    "self.orders[1].size = size",
)
NOTED = (
    "day: date)",
    "day: date, text: str = '')",
    "self.visits[0] = 1",
    "self.orders[1].note = text",
)
FORM = (
    *("least: int = 0", "least: int = 0\n    note: str = ''"),
    *method(
        "@command", "def fill(self, form: Filter) -> None:", "    self.orders[1].note = form.note"
    ),
)
LEVELS = "LOW = 1\n    HIGH = 2", "LOW = 2\n    HIGH = 1"
VERSION_2 = migration("pass")
SWEEP = method("@command(every=3600)", "def sweep(self) -> None: self.visits[0] = 7")
RUNS = method("@query", "def runs(self) -> int: return self.visits.get(0, 0)")
TOLD = (
    "worker = Worker()",
    "worker = Worker()\nsent = []",
    'assert job.value.to == "ada"',
    "sent.append(job.value)",
)
REQUIRED = "to: str\n", "to: str\n    copies: int\n", 'to="ada"', 'to="ada", copies=1'

CHANGES = [
    refused("A node would refuse this code", "does not fit", *edits.DECIMAL),
    refused("which means HIGH", "which means HIGH", *LEVELS, before=edits.LEVEL),
    refused("its version is below", "version 2", ", version=2", "", before=keywords("version=2")),
    refused(
        *("does not convert orders, and would fail", "must read self.former"),
        *(*edits.DECIMAL, *migration("self.visits.clear()")),
    ),
    statement(
        *("The migration converts orders", "deploy(); assert new.find(1).price == Decimal('9.5')"),
        *(*edits.DECIMAL, *edits.TO_DECIMAL),
    ),
    statement(
        *("for version 2 will never run", "deploy(); assert new.find(1)"),
        *method("@migration(2)", "def convert(self): self.orders.clear()"),
        before=keywords("version=2"),
    ),
    statement(
        "replaces the migration convert()",
        "cluster = InProcessCluster(shop().App, nodes=1) / "
        "with cluster, fails('would never run'): / "
        "    cluster.run(cluster.client().write(['remind', {'key': 1}])) / "
        "    cluster.deploy(Old.App); cluster.migrate(); cluster.deploy(New.App)",
        *("def convert", "def other"),
        before=VERSION_2,
    ),
    statement(
        "has run, and will run again",
        "deploy() / with fails('1'): new.find(1)",
        *("version=2", "version=3", "@migration(2)", "@migration(3)"),
        before=migration("self.orders.clear()"),
    ),
    refused(
        *("The switch would fail", "several migrations", *edits.DECIMAL, *edits.TO_DECIMAL),
        *("version=2", "version=3"),
        *method("@migration(3)", "def again(self): convert_rows(self.orders, lambda it: it)"),
        # Only with this field does the shop keep its source, which the check reads.
        before=added("fee: int = 5"),
    ),
    statement(
        "A deploy between an old and a new date repeats or skips that run",
        "timer_count(); deploy(); cluster.advance(3600); assert new.runs() == 0",
        *("every=3600", "every=86400 * 3000"),
        before=(*SWEEP, *RUNS),
    ),
    statement(
        "an existing cluster keeps what it has stored",
        "deploy(); assert new.runs() == 5",
        *("{0: 5}", "{0: 6}"),
        before=(*RUNS, "Table[int, int]", "Table[int, int] = Table({0: 5})"),
    ),
    refused(
        *("does not start while that field has its former default", "former default"),
        *("fee: int = 5", "fee: int = 6"),
        before=added("fee: int = 5"),
    ),
    statement(
        "older callers can fail in count()",
        "deploy() / with fails('no query count'): old.count(Filter())",
        *edits.NO_COUNT,
    ),
    statement(
        "older callers can fail in place(), but only with Status.PAID",
        "deploy(); old.place(2, order(Old)) / "
        "with fails('status'): old.place(3, order(Old, status=Status.PAID))",
        *(*NO_PAID, *TO_OPEN),
    ),
    statement(
        "Order.note is replaced by migration 2",
        "deploy() / with fails('since a migration'): old.find(1)",
        *('note: str = ""', "notes: tuple[str, ...] = ()"),
        *migration("convert_rows(self.orders, lambda it: {'notes': (it['note'],)})"),
    ),
    statement(
        "New callers need the new nodes",
        "with fails('no query total'): new.total() / deploy(); assert new.total() == 7",
        *edits.NEW_QUERY,
    ),
    statement(
        "a value could be taken for another one",
        f"deploy(); assert old.visit({DAY}) == 0",
        *("day: date", "day: date | str", "return 1", "return int(day != '2030-01-02')"),
    ),
    statement(
        "loses its value, or fails",
        "deploy() / with fails('has no field least'): old.count(Filter(3))",
        *("least", "lowest"),
    ),
    statement(
        "Older callers get it as Unknown",
        "deploy() / with fails('9'): old.find(9)",
        *("class App", "class Gone(Unknown): ...\nclass App", "raise Unknown", "raise Gone"),
    ),
    statement(
        "older callers no longer catch it",
        "deploy() / try: old.find(9) / except Refusal as error: assert type(error) is not Unknown",
        *("Unknown", "Lost"),
    ),
    statement(
        "The previous release cannot read None there",
        "deploy(); new.place(1, order(New, price=None)) / with fails('price'): old.find(1)",
        *("price: str", "price: str | None"),
    ),
    statement(
        "Its schedule ends by itself",
        "assert timer_count() == 2; deploy(); assert timer_count() == 1",
        *SWEEP[::-1],
        before=SWEEP,
    ),
    statement(
        "New workers can fail at the jobs of the previous release",
        "with fails('copies'): New.worker.drain(cluster)",
        *REQUIRED,
    ),
    statement(
        "Older workers cannot run such jobs",
        "deploy(); new.place(2, order(New)) / with fails('Sms'): Old.worker.drain(cluster)",
        *(*edits.SMS, *edits.SMS_HANDLER),
    ),
    statement(
        "No worker has a handler for Sms jobs",
        "deploy(); new.place(2, order(New)) / with fails('Sms'): New.worker.drain(cluster)",
        *edits.SMS,
    ),
    statement(
        "may describe another service: this class lacks its orders and visits",
        "with fails('orders'): deploy()",
        *("orders", "parcels", "visits", "calls"),
    ),
    statement(
        "If it is now tidy(), a deploy or a rollback can miss or repeat a run",
        "timer_count(); cluster.crash('n1'); cluster.advance(7200); deploy() / "
        "cluster.restart('n1'); cluster.until(lambda: cluster.leader) / "
        "timer_count(); assert new.runs() == 0",
        *("def sweep", "def tidy"),
        before=(*SWEEP, *RUNS),
    ),
]
CONDITIONS = {
    Condition.NOT_STORED_YET: statement(
        "Nothing stores values in Order.size",
        f"deploy(); new.visit({DAY}, 5); old.visit({DAY}); assert new.find(1).size == 1",
        *(*edits.SIZE, *SIZED),
    ),
    Condition.KEPT_IF_LEFT_OUT: statement(
        "A call without the argument text of visit() resets",
        f"deploy(); new.visit({DAY}, 'x'); old.visit({DAY}); assert new.find(1).note == ''",
        *NOTED,
    ),
    Condition.EMPTY_IN_ROWS: statement(
        "Order.note has its default in each stored record",
        "old.fill(Filter(note='x')) / with fails('newer-field'): new.fill(New.Filter())",
        *("least: int = 0\n    note: str = ''", "least: int = 0", "form.note", "''"),
        before=FORM,
    ),
    Condition.IGNORED_IN_JOBS: statement(
        "jobs can do without Mail.cc",
        "deploy(); new.place(2, order(New)); Old.worker.drain(cluster) / "
        "assert sent == [Mail('ada')] * 2",
        *(*edits.COPY, *edits.NEW_QUERY, 'to="ada"', 'to="ada", cc="bob"'),
        before=TOLD,
    ),
    Condition.VALID: statement(
        "Each value of Order.price is a valid Decimal",
        "deploy(); old.place(2, order(Old)) / "
        "with fails('price'): old.place(3, order(Old, price='x'))",
        *(*edits.DECIMAL, *edits.TO_DECIMAL),
    ),
    Condition.FITS: statement(
        "Order.customer fits max_length=2",
        "deploy() / with fails('at most 2'): new.place(1, new.find(1))",
        *("=4", "=2"),
        before=edits.SHORT,
    ),
    Condition.UNIQUE: statement(
        "No two rows have the same value of by_name",
        "deploy() / with fails('by_name'): old.place(2, order(Old))",
        *("it.customer", "it.customer, unique=True"),
    ),
    Condition.REFERENCES: statement(
        "in an order that by_order now refuses",
        f"deploy() / with fails('by_order'): old.visit({DAY})",
        *edits.REFERS,
    ),
    Condition.NOT_CALLED: statement(
        "No caller calls sweep()",
        "deploy() / with fails('no command sweep'): old.sweep()",
        *SWEEP[::-1],
        before=SWEEP,
    ),
    Condition.MAY_WRITE: statement(
        "Each caller of count() is a proxy",
        "deploy(); assert old.count(Filter(3)) == 3 / "
        "with fails('is a command'): cluster.run(cluster.client().read(['count', {'wanted': {}}]))",
        *("@query\n    def count", "@command\n    def count"),
    ),
    Condition.NO_TIMER: refused(
        *("No pending timer or pass calls remind()", "the timer 'reminder' would fail"),
        *("key: int", "key: int, tone: str", "remind, number", "remind, number, ''"),
    ),
    Condition.JOBS_HAVE: statement(
        "Each pending job has Mail.to",
        "cluster.deploy(shop('    to: str', '    pass', 'to=\"ada\"', '').App) / "
        "old.place(2, order(Old)); roll_back() / with fails('a pending job'): deploy()",
        *("to: str = ''", "to: str"),
        before=("to: str", "to: str = ''"),
    ),
    Condition.NEVER_USED: statement(
        "another member with the value of Status.SENT = 3",
        "cluster.deploy(shop('PAID = 2', 'PAID = 2; LOST = 3').App); roll_back() / "
        "with fails('means LOST'): deploy()",
        *("PAID = 2", "PAID = 2; SENT = 3"),
    ),
}
PLANS = [
    statement(
        "give those callers a longer timeout",
        "cluster.deploy(New.App); client = cluster.client() / "
        "later = type('Remote', (DeferredProxy, New.App), {})(client) / "
        "with fails('stored-types'): cluster.run(later.place(2, order(New, price=Decimal(1)))) / "
        "call = later.using(timeout=60).place(2, order(New, price=Decimal(1))) / "
        "cluster.advance(30); cluster.migrate(); cluster.run(call); assert new.find(2).price == 1",
        *(*edits.DECIMAL, *edits.TO_DECIMAL),
    ),
    statement(
        "or use keep_serving=True",
        f"cluster.deploy(New.App) / with fails('stored-types'): new.visit({DAY}) / "
        f"New.App.convert._raft_keeps_serving = True; cluster.deploy(New.App); new.visit({DAY})",
        *migration("self.visits.clear()"),
    ),
    statement(
        "Stop the callers, and wait until the queue 'mail' has no Mail jobs",
        "with fails('a pending job'): deploy() / Old.worker.drain(cluster); deploy() / "
        "new.place(2, order(New)); New.worker.drain(cluster)",
        *REQUIRED,
    ),
    statement(
        "When the queue 'mail' has no Sms jobs, deploy the workers",
        "deploy() / with fails('Sms'): New.worker.drain(cluster)",
        *(edits.SMS[3], edits.SMS[2], *edits.SMS_HANDLER[::-1]),
        before=(*edits.SMS, *edits.SMS_HANDLER),
    ),
    statement(
        "Until the nodes are deployed, no caller calls sweep()",
        "with fails('no command sweep'): new.sweep()",
        *(*SWEEP, *edits.NO_COUNT),
    ),
    statement(
        "later releases must keep the wider types",
        "deploy(); new.visit(date.min); roll_back(); later = shop('note: str = \"\"', '') / "
        "with fails('orders.price was'): cluster.deploy(later.App)",
        *("price: str", "price: str | None"),
    ),
    statement(
        "rolled-back releases have left in the cluster",
        "cluster.deploy(shop('= Status.OPEN', '= Status.OPEN; size: str = \"\"').App) / "
        "old.visit(date.min); roll_back() / with fails('size was str'): deploy()",
        *edits.SIZE,
    ),
    statement("roll back at any time", "deploy(); roll_back(); old.find(1)", *edits.NEW_QUERY),
    statement(
        "You can roll back until the switch",
        "cluster.deploy(New.App); roll_back(); deploy() / with fails('version 2'): roll_back()",
        *VERSION_2,
    ),
    statement(
        "The older code can fail at the new values that you have stored",
        "deploy(); new.place(1, order(New, price=None)); roll_back() / "
        "with fails('price'): old.find(1)",
        *("price: str", "price: str | None"),
    ),
    statement(
        "An older command fails if it would drop a value of Order.size",
        "deploy(); new.place(1, order(New, size=2)); roll_back() / "
        "with fails('Order.size'): old.copy()",
        *edits.SIZE,
        before=(
            *("import dataclass", "import dataclass, replace"),
            *method("@command", "def copy(self) -> None: self.orders[2] = replace(self.orders[1])"),
        ),
    ),
    statement(
        "once no pending timer or pass calls ring()",
        "deploy(); new.ring(); roll_back(); cluster.advance(5) / "
        "assert cluster.nodes[cluster.leader].replica.machine.orphaned_commands() == ['ring']",
        *method("@command", "def ring(self) -> None: self.start_timer('ring', 999, self.ring)"),
    ),
    statement(
        "The timer of a new schedule ends by itself",
        "deploy(); assert timer_count() == 2; roll_back(); assert timer_count() == 1",
        *SWEEP,
    ),
    statement(
        "no handler uses what is new in total()",
        "with fails('no query total'): New.worker.drain(cluster); new.total() / "
        "deploy(); assert new.total() == 7",
        *(*edits.NEW_QUERY, *edits.SMS, *edits.SMS_HANDLER),
    ),
    statement(
        "Older workers do not call count()",
        "old.count(Filter()); deploy() / with fails('no query count'): old.count(Filter())",
        *edits.NO_COUNT,
        *('self.enqueue("mail", Sms(1))', "pass", *edits.SMS_HANDLER[::-1]),
        before=(*edits.SMS, *edits.SMS_HANDLER),
    ),
    statement(
        "can also read the pending jobs of releases before the previous one",
        "cluster.deploy(shop('to: str\\n', 'to: str\\n    cc: int = 1\\n').App) / "
        "old.place(2, order(Old)); roll_back() / with fails('cc'): deploy()",
        *("to: str\n", "to: str\n    cc: str = ''\n"),
    ),
]
STATEMENTS = [*CHANGES, *CONDITIONS.values(), *PLANS]


def in_tiers(cases, step):
    """Leave every `step`-th case to CI, and make the others deep."""
    for number, each in enumerate(cases):
        yield pytest.param(*each.values, id=each.id, marks=[pytest.mark.deep] * bool(number % step))


def test_each_condition_has_a_deploy():
    assert {*CONDITIONS} == {*Condition}


@pytest.mark.parametrize(("says", "script", "changes", "before"), [*in_tiers(STATEMENTS, 8)])
def test_a_statement_comes_true(says, script, changes, before, logged_errors):
    old, new = shop(*before), shop(*before, *changes)
    report = checked(old, new)
    assert says in " ".join([*(it.text for it in report.changes), *report.conditions, *report.plan])
    with InProcessCluster(old.App, nodes=1) as cluster:
        Scene(cluster, old, new).play(script)
    logged_errors.flush()


def test_a_misread_value_is_not_called_a_failure():
    report = checked(shop(*edits.LEVEL), shop(*edits.LEVEL, *LEVELS))
    assert (report.verdict, "fail" in str(report.changes)) == ("unsafe", False)


def test_a_description_of_format_1_hides_a_constraint_that_then_refuses_a_row():
    old, new = shop(*edits.SHORT), shop(*edits.SHORT, "=4", "=2")
    earlier = read(replace(described(old)[0], format=1).text().encode())
    assert UNKNOWN_CONSTRAINTS in report_on(Changes(earlier, *described(new))).conditions
    with InProcessCluster(old.App, nodes=1) as cluster:
        Scene(cluster, old, new).play(
            "deploy() / with fails('at most 2'): old.place(2, order(Old))"
        )
