"""The state machines that are timed. Each method with the one argument `n` is an operation."""

import time
from dataclasses import dataclass, field
from threading import Thread

import msgspec
from zope.interface import implementer

from raft import IStateMachine
from raft.blocking import BlockingItem
from raft.objects import (
    BlockingProxy,
    Durable,
    Index,
    Table,
    command,
    convert_rows,
    migration,
    query,
    start_pass,
)
from raft.worker import Worker


@implementer(IStateMachine)
class Hand:
    """A hand-written store of keys."""

    def __init__(self):
        self.state = {}

    def apply(self, command, context):
        self.state[command[1]] = command[2]

    def query(self, query):
        return self.state.get(query[1])

    def snapshot(self):
        return [msgspec.msgpack.encode(self.state)]

    def restore(self, chunks):
        self.state = msgspec.msgpack.decode(b"".join(chunks))


class HandBesideThreads(Hand):
    """Its process has threads of the application, as a web server has."""

    def __init__(self):
        super().__init__()
        for _ in range(4):
            Thread(target=time.sleep, args=(3600,), daemon=True).start()


@dataclass
class Row:
    name: str
    cents: int
    owner: int = 0


@dataclass
class Line:
    sku: str
    count: int


@dataclass
class Order:
    lines: list[Line] = field(default_factory=list)


class App(Durable):
    docs: Table[str, list[Row]]
    rows: Table[int, Row]
    by_name = Index[str, int, Row]("rows", lambda _, row: row.name)

    @command
    def put(self, key: str, value: list[Row]) -> None:
        self.docs[key] = value

    @query
    def get(self, key: str) -> list[Row] | None:
        return self.docs.get(key)


class Remote(BlockingProxy, App): ...


class Tables(Durable):
    plain: Table[int, Row]
    owners: Table[int, str]
    rows: Table[int, Row]
    pairs: Table[tuple[int, int], int]
    last: int = 0
    by_name = Index[str, int, Row]("rows", lambda _, row: row.name, unique=True)
    by_owner = Index[int, int, Row]("rows", lambda _, row: row.owner, references="owners")

    @command
    def empty(self) -> None:
        self.plain.clear()
        self.rows.clear()
        self.owners.clear()
        self.pairs.clear()

    @command
    def fill(self, n: int) -> None:
        for k in range(n):
            self.owners[k] = "o"
            self.plain[k] = self.rows[k] = Row(f"n{k}", k, k)

    @command
    def one(self, k: int) -> None:
        self.owners[k] = "o"
        self.rows[k] = Row(f"n{k}", k, k)

    @command
    def one_plain(self, k: int) -> None:
        self.plain[k] = Row(f"n{k}", k, k)

    @command
    def drop_owner(self, k: int) -> None:
        for key, _ in self.by_owner.find(k):
            del self.rows[key]
        del self.owners[k]

    @command
    def insert(self, n: int) -> None:
        for k in range(n):
            self.plain[k] = Row(f"n{k}", k, k)

    @command
    def insert_indexed(self, n: int) -> None:
        self.owners[0] = "o"
        for k in range(n):
            self.rows[k] = Row(f"n{k}", k)

    @command
    def insert_by_inner_commands(self, n: int) -> None:
        for k in range(n):
            self.one_plain(k)

    @command
    def insert_indexed_by_inner_commands(self, n: int) -> None:
        for k in range(n):
            self.one(k)

    @command
    def insert_unless_in_index(self, n: int) -> None:
        self.owners[0] = "o"
        for k in range(n):
            if f"n{k}" not in self.by_name:
                self.rows[k] = Row(f"n{k}", k)

    @command
    def insert_with_len_as_key(self, n: int) -> None:
        for k in range(n):
            self.plain[len(self.plain)] = Row("n", k)

    @command
    def insert_after_last_key(self, n: int) -> None:
        for k in range(n):
            self.plain[next(reversed(self.plain), 0) + 1] = Row("n", k)

    @command
    def insert_and_count_prefix(self, n: int) -> None:
        for k in range(n):
            self.pairs[k, 0] = sum(1 for _ in self.pairs.starting_with((k,)))

    @command
    def old_update_in_place(self, n: int) -> None:
        for row in self.plain.values():
            row.cents += 1

    @command
    def old_update_by_index(self, n: int) -> None:
        for k in range(n):
            self.by_name.get(f"n{k}").cents += 1

    @command
    def old_read_by_index(self, n: int) -> None:
        for k in range(n):
            self.by_name.get(f"n{k}")

    @command
    def old_read_by_key_and_count_index(self, n: int) -> None:
        for k in range(n):
            len(self.by_owner.find(self.rows[k].owner))

    @command
    def old_update_by_inner_commands(self, n: int) -> None:
        for k in self.plain:
            self.charge(k)

    @command
    def old_scan_values_with_inner_commands(self, n: int) -> None:
        for k, _row in self.plain.items():
            self.charge(k)

    @command
    def charge(self, k: int) -> None:
        self.plain[k].cents += 1

    @command
    def old_pop_first(self, n: int) -> None:
        while self.plain:
            del self.plain[next(iter(self.plain))]

    @command
    def old_popitem(self, n: int) -> None:
        while self.plain:
            self.plain.popitem()

    @command
    def old_cascade(self, n: int) -> None:
        for k in range(n):
            self.drop_owner(k)

    @command
    def old_clear(self, n: int) -> None:
        self.empty()

    @command
    def start_timers(self, n: int) -> None:
        for k in range(n):
            self.start_timer(f"t{k}", 1e6, self.charge, k)

    @command
    def cancel_timers(self, n: int) -> None:
        for k in range(n):
            self.cancel_timer(f"t{k}")

    @command
    def enqueue_jobs(self, n: int) -> None:
        for k in range(n):
            self.enqueue("q", k)

    @query
    def old_query_by_index(self, n: int) -> int:
        return sum(self.by_name.get(f"n{k}").cents for k in range(n))

    @query
    def old_query_index_by_position(self, n: int) -> int:
        found = self.by_name.range()
        return sum(found[k][1].cents for k in range(n))

    @query
    def old_query_all_rows(self, n: int) -> list[Row]:
        return list(self.plain.values())


class Held(Durable):
    orders: Table[int, Order]
    indexed: Table[int, Order]
    rows: Table[int, Row]
    tagged: Table[int, Row]
    dicts: Table[int, dict[str, int]]
    totals: dict[str, int] = {}  # noqa: RUF012
    by_name = Index[str, int, Row]("rows", lambda _, row: row.name, unique=True)
    by_owner = Index[int, int, Row]("tagged", lambda _, row: row.owner)
    by_sku = Index[str, int, Order]("indexed", lambda _, row: [line.sku for line in row.lines])
    by_item = Index[int, int, dict[str, int]]("dicts", lambda _, row: row["owner"])

    @command
    def fill(self, n: int) -> None:
        self.rows.clear()
        self.tagged.clear()
        self.dicts.clear()
        self.orders[1] = Order()
        self.indexed[1] = Order()
        self.totals = {}
        for k in range(n):
            self.rows[k] = Row(f"n{k}", k, k)
            self.tagged[k] = Row(f"n{k}", k, k)
            self.dicts[k] = {"cents": k, "owner": k}

    @command
    def add_line(self, k: int) -> None:
        self.orders[1].lines.append(Line(f"s{k}", 1))

    def plain_add_line(self, k):
        self.orders[1].lines.append(Line(f"s{k}", 1))

    @command
    def count_up(self, k: int) -> None:
        self.totals[f"s{k}"] = k

    @command
    def rename(self, k: int) -> None:
        self.rows[k].name += "x"

    @command
    def charge(self, k: int) -> None:
        self.rows[k].cents += 1

    @command
    def nothing(self) -> None:
        pass

    @command
    def lines_by_a_plain_method(self, n: int) -> None:
        for k in range(n):
            self.plain_add_line(k)

    @command
    def lines_by_an_inner_command(self, n: int) -> None:
        for k in range(n):
            self.add_line(k)

    @command
    def count_keys(self, keys: list[int], k: int) -> None:
        self.rows[k].cents = len(keys)

    def plain_count_keys(self, keys, k):
        self.rows[k].cents = len(keys)

    @command
    def large_argument_of_a_plain_method(self, n: int) -> None:
        keys = list(range(n))
        for k in keys:
            self.plain_count_keys(keys, k)

    @command
    def large_argument_of_an_inner_command(self, n: int) -> None:
        keys = list(range(n))
        for k in keys:
            self.count_keys(keys, k)

    @command
    def keys_and_inner_rename(self, n: int) -> None:
        for k in range(n):
            self.rename(k)

    @command
    def keys_changed_and_lookup(self, n: int) -> None:
        for k in range(n):
            if not self.by_owner.find(k + n):
                self.tagged[k].owner += n

    @command
    def dict_field_by_an_inner_command(self, n: int) -> None:
        for k in range(n):
            self.count_up(k)

    @command
    def lines_and_a_lookup_for_each(self, n: int) -> None:
        for k in range(n):
            if f"s{k}" not in self.by_sku:
                self.indexed[1].lines.append(Line(f"s{k}", 1))

    @command
    def sorted_rows_and_inner_charge(self, n: int) -> None:
        for k, _row in sorted(self.rows.items(), key=lambda pair: pair[1].cents):
            self.charge(k)

    @command
    def sorted_rows_and_inner_rename(self, n: int) -> None:
        for k, _row in sorted(self.rows.items(), key=lambda pair: pair[1].cents):
            self.rename(k)

    @command
    def sorted_rows_changed_and_lookup(self, n: int) -> None:
        for row in sorted(self.tagged.values(), key=lambda row: row.cents):
            if not self.by_owner.find(row.owner + n):
                row.owner += n

    @command
    def sorted_dicts_changed_and_lookup(self, n: int) -> None:
        for row in sorted(self.dicts.values(), key=lambda row: row["cents"]):
            if not self.by_item.find(row["owner"] + n):
                row["owner"] += n

    @command
    def sorted_rows_changed_and_inner_command(self, n: int) -> None:
        for row in sorted(self.rows.values(), key=lambda row: row.cents):
            row.name += "x"
            self.nothing()

    @command
    def first_of_index_until_empty(self, n: int) -> None:
        while found := self.by_owner.range(end=n):
            found[0][1].owner += n

    @query
    def rows_and_dict_field(self, n: int) -> int:
        return sum(self.totals.get(row.name, 0) for row in self.rows.values())


class Background(Durable):
    rows: Table[int, Row]
    charged_count: int = 0

    @command
    def fill(self, n: int) -> None:
        self.rows.update((k, Row(f"n{k}", k)) for k in range(n))

    @command
    def charge(self, k: int) -> None:
        self.rows[k].cents += 1
        self.charged_count += 1

    @command
    def charge_by_a_pass(self) -> None:
        self.charged_count = 0
        start_pass("charge", self.rows, self.charge)

    @command
    def charge_by_timers(self) -> None:
        self.charged_count = 0
        for k in self.rows:
            self.start_timer(str(k), 0.1, self.charge, k)

    @command
    def charge_by_jobs(self) -> None:
        self.charged_count = 0
        for k in self.rows:
            self.enqueue("charges", k)

    @query
    def has_charged_all(self) -> bool:
        return self.charged_count == len(self.rows)


@dataclass
class RowInEuros:
    name: str
    cents: float
    owner: str = ""


class Migrated(Background, version=2):
    rows: Table[int, RowInEuros]

    @migration(2)
    def to_euros(self) -> None:
        convert_rows(self.rows, lambda row: {"cents": row["cents"] / 100, "owner": ""})


class RemoteBackground(BlockingProxy, Background): ...


worker = Worker(concurrency=8)


@worker.handler("charges")
def charge(job: BlockingItem[int], remote: RemoteBackground) -> None:
    remote.using(finishing=job).charge(job.value)
