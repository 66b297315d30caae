"""What happens if a class, a caller or a worker breaks a demand of the manual in a natural way.

The demands on hand-written state machines are in `test_machine_demands.py`.
"""

import enum
import logging
import random
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
from twisted.internet.defer import CancelledError, Deferred

from raft import errors
from raft.blocking import BlockingItem
from raft.machines.kv import KeyValueStore
from raft.objects import (
    BlockingProxy,
    Durable,
    Index,
    Table,
    command,
    convert_rows,
    migration,
    query,
)
from raft.testing import InProcessCluster, MachineFault, RaftClusterMixin, check_determinism
from raft.worker import Worker
from tests.node.deployment import Adder


def proxy_of(kind, cluster):
    return type("Remote", (BlockingProxy, kind), {})(cluster)


@dataclass
class Loan:
    due: datetime
    renewals: int = 0


class Library(Durable):
    loans: Table[int, Loan]
    count: int = 0

    @command
    def lend(self, book: int) -> None:
        self.loans[book] = Loan(datetime.now(UTC) + timedelta(weeks=4))

    @command
    def lend_in_threads(self, books: list[int]) -> None:
        with ThreadPoolExecutor(1) as pool:
            list(pool.map(self.lend, books))

    @command
    def remind(self, book: int) -> None:
        self.enqueue("mail", book)

    @command
    def keep_in_an_attribute(self) -> None:
        self._last = 1

    @query
    def count_in_a_query(self) -> None:
        self.count += 1

    @query
    def lend_in_a_query(self) -> None:
        self.loans[0] = Loan(datetime.now(UTC))

    @query
    def renew_in_a_query(self, book: int) -> None:
        self.loans[book].renewals += 1

    @query
    def renewals(self) -> dict[int, int]:
        return {book: loan.renewals for book, loan in self.loans.items()}


@pytest.fixture
def cluster():
    with InProcessCluster(Library, nodes=1) as cluster:
        yield cluster


# Mistakes that are harmless.


def test_a_query_changes_a_row(cluster):
    library = proxy_of(Library, cluster)
    library.lend(1)
    library.renew_in_a_query(1)
    assert library.renewals() == {1: 0}


def test_a_command_waits_for_a_thread_that_uses_self(cluster):
    proxy_of(Library, cluster).lend_in_threads([1, 2])
    cluster.crash("n1")
    cluster.restart("n1")
    assert proxy_of(Library, cluster).renewals() == {1: 0, 2: 0}


def test_a_write_does_not_wait_for_a_bulk_write():
    with InProcessCluster(KeyValueStore, nodes=1) as cluster:
        client = cluster.client()
        many, one = client.write_many([["set", "a", 1]]), client.write(["set", "b", 2])
        cluster.run(one)
        cluster.run(many)
        assert [cluster.run(client.read(["get", key])) for key in "ab"] == [1, 2]


# Mistakes that are refused.


@pytest.mark.parametrize(
    ("method", "text"),
    [
        ("keep_in_an_attribute", "Library._last is not a field"),
        ("count_in_a_query", "only a command can change count"),
        ("lend_in_a_query", "only a command can change loans"),
    ],
)
def test_a_state_that_would_not_be_stored(cluster, method, text):
    with pytest.raises(errors.CommandError, match=text):
        getattr(proxy_of(Library, cluster), method)()


class SetInTheConstructor(Durable):
    def __init__(self):
        self.seen = set()


class SetInTheClass(Durable):
    seen = set()  # noqa: RUF012 (the mistake)


@pytest.mark.parametrize("kind", [SetInTheConstructor, SetInTheClass])
def test_a_collection_that_is_no_field(kind):
    with pytest.raises(errors.BadConfiguration, match="seen is not a field"):
        InProcessCluster(kind, nodes=1)


def test_a_thread_uses_self_after_its_command():
    threads, raised, has_returned = [], [], threading.Event()

    class Late(Durable):
        count: int = 0

        @command
        def begin(self) -> None:
            def count():
                has_returned.wait()
                try:
                    self.count += 1
                except errors.CommandError as error:
                    raised.append(error.reason)

            threads.append(threading.Thread(target=count))
            threads[0].start()

    with InProcessCluster(Late, nodes=1) as cluster:
        proxy_of(Late, cluster).begin()
        has_returned.set()
        threads[0].join()
    assert raised == ["read-only"]


def shop_of(kind):
    @dataclass
    class Order:
        value: kind

    class Shop(Durable):
        orders: Table[int, Order]

        @command
        def place(self, value: kind) -> None:
            self.orders[1] = Order(value)

    return Shop


def test_an_enum_member_is_inserted_in_the_middle():
    before, after = enum.Enum("State", "NEW PAID"), enum.Enum("State", "NEW HELD PAID")
    with InProcessCluster(shop := shop_of(before), nodes=1) as cluster:
        proxy_of(shop, cluster).place(before.PAID)
        with pytest.raises(errors.BadConfiguration, match="has the value 2, which means PAID"):
            cluster.deploy(shop_of(after))


def test_a_migration_reads_a_table_before_it_converts_it():
    @dataclass
    class Order:
        value: Decimal

    class Shop(Durable, version=2):
        orders: Table[int, Order]
        total: Decimal = Decimal(0)

        @migration(2)
        def convert(self) -> None:
            self.total = sum((each.value for each in self.orders.values()), Decimal(0))
            convert_rows(self.orders, lambda row: {"value": Decimal(row["value"])})

    with InProcessCluster(shop := shop_of(str), nodes=1) as cluster:
        proxy_of(shop, cluster).place("5")
        cluster.deploy(Shop)
        with pytest.raises(errors.Refused, match="first call convert_rows"):
            cluster.migrate()


def test_a_method_takes_the_first_name_of_another_one():
    class Till(Durable, renamed={"refund": "pay"}):
        @command
        def refund(self) -> None: ...

        @command
        def pay(self) -> None: ...

    with pytest.raises(errors.BadConfiguration, match="stored under the name pay"):
        InProcessCluster(Till, nodes=1)


def test_a_hold_of_another_cluster(cluster):
    with InProcessCluster(nodes=1) as other:
        own, foreign = (each.blocking_coordination().lock("import") for each in (cluster, other))
        with own, foreign as hold, pytest.raises(errors.LeaseLost):
            proxy_of(Library, cluster).using(holding=hold).lend(1)
    assert proxy_of(Library, cluster).renewals() == {}


def test_a_thread_never_checks_its_hold(cluster):
    coordination = cluster.blocking_coordination(lease_seconds=1)

    def pause():
        cluster.pause(coordination)
        cluster.advance(3)
        cluster.heal()
        cluster.advance(1)

    with pytest.raises(errors.LeaseLost), coordination.lock("import"):
        pause()


def test_work_catches_the_cancellation_of_its_lock(cluster):
    coordination, ended = cluster.coordination(lease_seconds=1), Deferred()

    async def work():
        with suppress(CancelledError):
            await Deferred()
        await ended

    running = coordination.lock("import").run(work)
    cluster.advance(1)
    cluster.cut_off(coordination)
    cluster.advance(3)
    cluster.heal()
    ended.callback(None)
    with pytest.raises((errors.LeaseLost, errors.LeaseInDoubt)):
        cluster.run(running)


def test_a_lock_is_taken_within_its_own_block(cluster):
    lock = cluster.blocking_coordination().lock("import")
    with lock, pytest.raises(errors.AlreadyHeld):
        lock.acquire()


def test_a_handler_ignores_the_failure_of_its_finishing_call(cluster):
    worker = Worker()

    class Remote(BlockingProxy, Library): ...

    @worker.handler("mail")
    def send(job: BlockingItem[int], library: Remote) -> None:
        with suppress(errors.RaftError):
            library.using(finishing=job).keep_in_an_attribute()

    Remote(cluster).remind(1)
    with pytest.raises(errors.CommandError, match="The job is not done"):
        worker.drain(cluster)


def test_a_backup_to_a_file_that_exists(cluster, tmp_path):
    (path := tmp_path / "earlier.backup").write_bytes(b"earlier")
    with pytest.raises(errors.RaftError, match="exists"):
        cluster.run(cluster.client().backup(str(path)))
    assert path.read_bytes() == b"earlier"


def test_a_skip_without_held_nodes(cluster):
    with pytest.raises(errors.Refused, match="hold"):
        cluster.run(cluster.client().skip(2))


def test_a_signal_handler_exits_during_a_command():
    class Interrupted(Adder):
        def apply(self, command, context):
            self.total += 1
            raise SystemExit

    with InProcessCluster(Interrupted, nodes=1) as cluster:
        with pytest.raises(errors.RaftError):
            cluster.run(cluster.client().write(1))
        assert "SystemExit at entry" in str(cluster.nodes["n1"].failure)


def test_a_factory_that_another_process_cannot_import():
    with pytest.raises(errors.BadConfiguration, match="a fresh process cannot import"):
        check_determinism(lambda: Adder(), [1])


# Mistakes that the test tools fail.


def indexed_by(function):
    class Indexed(Library):
        overdue = Index[int, int, Loan]("loans", function)

        @query
        def late(self) -> int:
            return len(self.overdue.find(1))

    return Indexed


def lend_and_find(kind, cluster):
    proxy_of(kind, cluster).lend(1)
    proxy_of(kind, cluster).late()


@pytest.mark.parametrize(
    "function",
    [
        lambda _, loan: int(loan.due < datetime.now(UTC)),
        lambda _, loan: (loan.due - datetime.now(UTC)).days,
        lambda *_: random.getrandbits(60),
    ],
    ids=["overdue", "days left", "random"],
)
def test_an_index_depends_on_more_than_its_row(function):
    kind = indexed_by(function)
    with (
        InProcessCluster(kind, nodes=1) as cluster,
        pytest.raises(errors.CommandError, match="index overdue uses `"),
    ):
        lend_and_find(kind, cluster)


def now():
    """Read the clock within a library, which a node cannot tell from its logging."""
    return datetime.fromtimestamp(logging.makeLogRecord({}).created, UTC)


def test_an_index_that_is_true_only_on_one_day_is_found_by_the_entries_that_it_holds():
    kind = indexed_by(lambda _, loan: int(abs(loan.due - now()) < timedelta(days=40)))
    cluster = InProcessCluster(kind, nodes=1)
    lend_and_find(kind, cluster)
    cluster.advance(timedelta(days=100))
    with pytest.raises(MachineFault, match="gives the same row another value"), cluster:
        pass


def test_such_an_index_fails_a_test_case_too():
    kind = indexed_by(lambda _, loan: int(loan.due < now()))

    class Case(RaftClusterMixin, unittest.TestCase):
        def make_raft_cluster(self):
            return InProcessCluster(kind, nodes=1)

        def runTest(self):
            lend_and_find(kind, self.raft_cluster)

    ((_, text),) = Case().run().failures
    assert "index overdue gives the same row another value" in text


def test_the_function_of_an_index_may_log():
    def logged(_, loan):
        logging.makeLogRecord({})
        return loan.renewals + 1

    with InProcessCluster(kind := indexed_by(logged), nodes=1) as cluster:
        proxy_of(kind, cluster).lend(1)
        assert proxy_of(kind, cluster).late() == 1
