"""Workers get the jobs of their own classes, whole, and a release must fit what is stored."""

from dataclasses import make_dataclass

import pytest

from raft.errors import BadCommand, BadConfiguration, Timeout
from raft.objects.durable.queues.job_classes import JobClass
from raft.objects.durable.queues.jobs import Jobs
from raft.objects.durable.values import unpack
from raft.testing import InProcessCluster
from tests.node.deployment import Deployment
from tests.objects.durable.releases import METHODS, Release, module_of

SOURCE = """
@dataclass
class Charge:
    cents: int
@dataclass
class Partial(Charge):
    share: float
@dataclass
class Refund:
    cents: int
class Patch(pydantic.BaseModel, extra="allow"):
    name: str = ""
    inner: list[Self] = []
class App(Durable):
    rows: Table[int, Refund]
    @command
    def buy(self) -> None:
        self.enqueue("jobs", Charge(1))
    @command
    def keep(self, row: Refund) -> None:
        self.rows[2] = row
"""
PATCH = "Patch(inner=[Patch(name='', more=1)])"


class Shop(Deployment):
    def __init__(self, nodes=1):
        self.module = module_of(SOURCE)
        super().__init__(self.module.App, nodes=nodes)

    def do(self, code):
        self.write(["do", {"code": code}])

    def taken(self, kind):
        with self.blocking_coordination().queue("jobs", kind).get(timeout=3) as job:
            return job.value

    def edit(self, old, new):
        """Deploy an edit, in a module of the same name."""
        before = dict(vars(self.module))
        exec(SOURCE.replace(old, new) + METHODS, vars(self.module))
        try:
            self.deploy(self.module.App)
        except BadConfiguration:
            vars(self.module).update(before)
            if "n1" not in self.nodes:
                self.restart("n1")
            raise


@pytest.fixture
def shop():
    with Shop() as found:
        yield found


def test_a_worker_puts_a_distinct_class_back_even_if_its_own_was_never_put(shop):
    shop.do("self.enqueue('jobs', Refund(9))")
    with pytest.raises(Timeout):
        shop.taken(shop.module.Charge)
    shop.advance(10)
    assert shop.taken(make_dataclass("View", [("cents", int)])).cents == 9


def test_a_job_from_a_client_is_distinct_from_a_class_that_is_put_through_a_variable(shop):
    shop.edit('self.enqueue("jobs", Charge(1))', 'job = Patch(); self.enqueue("jobs", job)')
    shop.do("self.rows[1] = Refund(1)")
    shop.blocking_coordination().queue("jobs", shop.module.Refund).put(shop.module.Refund(9))
    view = make_dataclass("Patch", [("cents", int)])
    with pytest.raises(Timeout):
        shop.taken(view)


def test_newer_fields_pass_through_the_timers_jobs_and_workers_of_an_older_release(shop):
    edit = "    cents: int\nclass Patch", "    cents: int\n    why: str = ''\nclass Patch"
    shop.do("self.rows[1] = Refund(1)")
    shop.edit(*edit)
    shop.do("self.rows[1].why = 'late'")
    shop.edit("", "")
    shop.do("self.start_timer('move', 1, self.keep, self.rows.pop(1))")
    shop.advance(3)
    shop.do("self.enqueue('jobs', self.rows[2])")
    kind = shop.module.Refund
    shop.blocking_coordination().queue("jobs", kind).put(shop.taken(kind))
    assert shop.taken(None) == {"$type": "Refund", "cents": 1, "why": "late"}


def test_a_timer_gets_the_value_of_an_enum_that_it_was_given():
    module = module_of("""
        import enum
        Tier = enum.Enum("Tier", {"paid": "p"})
        class User(pydantic.BaseModel, use_enum_values=True):
            tier: Tier
        class App(Durable):
            @command
            def show(self, user: User) -> None:
                self.enqueue("seen", repr(user.tier))
    """)
    with Deployment(module.App, nodes=1) as cluster:
        cluster.write(["do", {"code": "self.start_timer('a', 1, self.show, User(tier='p'))"}])
        assert cluster.blocking_coordination().queue("seen").get(timeout=9).value == "'p'"


@pytest.mark.parametrize("call", ["enqueue('jobs', ", "start_timer('a', 999, self.keep, "])
def test_a_wider_union_waits_for_the_values_that_fit_two_of_its_members(shop, call):
    shop.do(f"self.{call}Refund(1))")
    wider = "    cents: int | __import__('enum').Enum('Fee', 'flat')\nclass Patch"
    with pytest.raises(BadConfiguration, match="cents: its type may be int or Fee"):
        shop.edit("    cents: int\nclass Patch", wider)


def test_a_subclass_arrives_as_itself(shop):
    shop.do("self.enqueue('jobs', Partial(9, 0.5))")
    assert shop.taken(shop.module.Charge) == shop.module.Partial(9, 0.5)


def test_a_model_arrives_whole_after_a_snapshot_and_plain_for_other_workers(shop):
    shop.do(f"for _ in 'ab': self.enqueue('jobs', {PATCH})")
    kind = shop.module.Patch
    shop.blocking_coordination().queue("jobs", kind).put(eval(PATCH, vars(shop.module)))
    shop.run(shop.nodes["n1"].take_snapshot())
    shop.deploy(shop.module.App)
    inner = {"name": "", "inner": [], "more": 1}
    assert shop.taken(None) == {"$type": "Patch", "name": "", "inner": [inner]}
    for _ in range(2):
        assert shop.taken(kind).model_dump(exclude_unset=True) == {
            "inner": [{"name": "", "more": 1}]
        }
    assert shop.nodes["n1"].replica.machine.coordination.size_bytes == 0


def test_the_coordination_machine_refuses_extras_and_takes_other_models():
    kind = module_of(SOURCE).Patch
    with InProcessCluster(nodes=1) as cluster:
        queue = cluster.blocking_coordination().queue("jobs", kind)
        with pytest.raises(BadCommand, match="the extra field more"):
            queue.put(kind(more=1))
        queue.put(kind(name="a"))
        assert queue.get().value.name == "a"


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_new_required_field_waits_until_the_pending_jobs_are_done(shop, has_snapshot):
    edit = "class Charge:", "class Charge:\n    card: str"
    shop.write(["buy"])
    if has_snapshot:
        shop.run(shop.nodes["n1"].take_snapshot())
    with pytest.raises(BadConfiguration, match=r"queue 'jobs' is not a valid Charge: value\.card"):
        shop.edit(*edit)
    shop.taken(None)
    shop.edit(*edit)


@pytest.mark.parametrize(
    "new", ["rows: Table[str, Charge]", "rows: int = 0", "all: Table[int, Refund]"]
)
def test_on_a_single_node_only_an_empty_table_accepts_any_edit(shop, new):
    shop.do("self.rows[1] = Refund(1)")
    shop.run(shop.nodes["n1"].take_snapshot())
    with pytest.raises(BadConfiguration, match="does not fit the stored data"):
        shop.edit("rows: Table[int, Refund]", new)
    shop.do("self.rows.clear()")
    shop.edit("rows: Table[int, Refund]", new)
    shop.write(["buy"])
    shop.deploy(shop.module.App)
    assert shop.nodes["n1"].status()["unusable_fields"] == []


def test_with_other_members_an_empty_table_may_get_rows_at_any_time():
    with Shop(nodes=3) as shop:
        shop.write(["buy"])
        with pytest.raises(BadConfiguration, match="does not fit the stored data"):
            shop.edit("Table[int, Refund]", "Table[str, Charge]")


SNAPSHOT = bytes.fromhex(
    "e000000092ae636f6f7264696e6174696f6e2033c4ce9c8da46b657973ce000f4240a56279746573ce20000000ab"
    "76616c75655f6279746573ce00040000a66c6561736573cd4e20a56f776e6564cd0fa0a6706c61636573ce000186"
    "a0a777616974696e67cd2710a56974656d73ce000f4240a674696d657273cd2710aa6f7065726174696f6e73cc80"
    "b17472616e73616374696f6e5f6279746573ce00100000a7686973746f7279ce000186a0ad686973746f72795f62"
    "79746573ce040000000300cb0000000000000000c3cb0000000000000000c003000000cbbff00000000000000200"
    "000091000200000091000200000091000200000091000200000091014f0000009203c44b9aa46a6f6273c42e83a4"
    "6e616d65a0a5696e6e65729183a46e616d65a0a5696e6e657290a46d6f726501a52474797065a5506174636805c0"
    "a57265616479cb00000000000000000000a000020000009100020000009100020000009101290000009203c42591"
    "c42282a5696e6e6572810082a22478c40781a46d6f726501a22475c40101a22475c40102020000009100"
)
"""The format "coordination 3", with the job `PATCH`."""


def test_the_stored_classes_and_marks_keep_their_format():
    release = Release(SOURCE).do("self.enqueue('jobs', Refund(9))")
    (row,) = (row for table, _, row in release.last_writes if table == "_raft_job_classes")
    assert JobClass(**unpack(row))[1:] == ("Refund", ["Charge"], ["0b75202af738a82d"])
    jobs = Jobs()
    jobs.active_version = 3
    jobs.restore(iter([SNAPSHOT]))
    assert unpack(jobs.marks_of(3)) == {
        "$u": b"\x02",
        "inner": {0: {"$u": b"\x01", "$x": b"\x81\xa4more\x01"}},
    }
