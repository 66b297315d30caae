"""`raft data`, on a cluster in memory."""

import json
from contextlib import contextmanager

import pytest

from raft.cli import main as cli
from raft.cli.cluster_options import Cluster
from raft.errors import CommandError
from raft.node.watchdog.calls import Watchdog
from raft.objects import BlockingProxy
from raft.objects.cli import data as commands
from raft.objects.durable.running import data
from tests.node.deployment import Deployment, roll_out
from tests.objects.durable.releases import Release
from tests.objects.loading import load

SOURCE = """
@define
class Booking:
    name: str
    price: Decimal = Decimal(0)

    def __attrs_post_init__(self):
        if self.price < 0:
            raise ValueError("a price cannot be negative")

class Hall(Durable):
    seats: Table[str, Booking]
    log: Table[tuple[date, int], bytes]
    numbers: Table[int, float]
    takings: Decimal = Decimal(0)

    @command
    def book(self, seat: str, booking: Booking) -> None:
        self.seats[seat] = booking

    @query
    def find(self, seat: str) -> Booking | None:
        return self.seats.get(seat)
"""
PRELUDE = "from datetime import date\nfrom decimal import Decimal\n"


class Client:
    """The part of `BlockingClient` that the commands use."""

    def __init__(self, cluster, sessions):
        self.cluster, self.client = cluster, cluster.client(sessions=sessions)

    def write(self, command, timeout=None):
        return self.cluster.run(self.client.write(command, timeout))

    def _excuse_transfers(self):
        """Do nothing, since a simulated transfer takes no time."""

    def leader_status(self):
        return self.cluster.nodes[self.cluster.leader].status()


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    module = load(PRELUDE + SOURCE)
    with Deployment(module.Hall) as found:
        connect = contextmanager(lambda _, sessions: (yield Client(found, sessions)))
        monkeypatch.setattr(Cluster, "connect", connect)
        monkeypatch.setattr(commands, "LINES", 2)
        monkeypatch.setattr(data, "PAGE_ROWS", 2)
        monkeypatch.chdir(tmp_path)
        yield found


@pytest.fixture
def raft(cluster, capsys):
    def run(*words, code=0):
        found = cli.run(["data", *words])
        output = capsys.readouterr()
        assert found == code, output
        return (output.err if code else output.out).strip()

    return run


def lines_of(*rows):
    return "".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in rows)


def test_rows_and_fields_are_set_read_and_deleted(raft, cluster, logged_texts):
    hall = type("Remote", (BlockingProxy, cluster.code), {})(cluster)
    before = hall.next_change()
    raft("set", "seats", "12", '{"name": "the secret", "price": "12.50"}')
    raft("set", "takings", "-12.50")
    raft("set", "numbers", "-1", "inf")
    assert (hall.find("12").name, str(hall.find("12").price)) == ("the secret", "12.50")
    assert {*hall.next_change(before).keys} == {("seats", "12"), ("takings", None), ("numbers", -1)}
    assert raft("get", "seats", '"12"') == '{"name": "the secret", "price": "12.50"}'
    assert (raft("get", "takings"), raft("get", "numbers", "-1")) == ('"-12.50"', '"inf"')
    sizes = {each["name"]: each["rows"] for each in json.loads(raft("tables", "--json"))}
    assert sizes == {"seats": 1, "log": 0, "numbers": 1, "takings": None}
    raft("delete", "seats", "12")
    assert hall.find("12") is None
    noted = [each for each in logged_texts if "raft data" in each]
    assert len(noted) == 4
    assert "to delete the row '12' of 'seats'" in noted[-1]
    assert not any("secret" in each for each in logged_texts)


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["get", "seat", "A1"], "its fields are seats, log, numbers, takings"),
        (["get", "seats", "A1"], "seats has no row A1"),
        (["delete", "seats", "A1"], "seats has no row A1"),
        (["get", "seats"], "give a key"),
        (["get", "takings", "A1"], "give no key"),
        (["scan", "takings"], "is not a table"),
        (["get", "log", '["31.01.2030", 1]'], "write it like 2030-01-31"),
        (["get", "numbers", "x"], "the key: expected int"),
        (["set", "seats", "A1", '{"name": 1}'], "the value.name: expected str"),
        (["set", "seats", "A1", '{"name": "a", "prize": 1}'], "has no field prize"),
        (["set", "seats", "A1", '{"name": "a", "price": -1}'], "cannot be negative"),
        (["set", "seats", "A1", '{"name": "a", "name": "b"}'], "appears twice"),
        (["set", "seats", "A1", "{name: 1}"], "not valid JSON"),
    ],
)
def test_a_mistake_is_named_and_changes_nothing(raft, words, said, logged_texts):
    assert said in raft(*words, code=1)
    assert raft("scan", "seats") == ""
    assert not any("raft data" in each for each in logged_texts)


@pytest.mark.parametrize("number", ["12.50", "0.10000000000000000001", "1" * 30, "1E-400"])
def test_a_json_number_keeps_every_digit_of_a_decimal(raft, cluster, tmp_path, number):
    row = f'{{"name": "a", "price": {number}}}'
    raft("set", "seats", "set", row)
    (tmp_path / "given").write_text(f'{{"key": "imported", "value": {row}}}')
    raft("import", "seats", "given")
    book = cluster.code._raft_plan().operations["book"]
    cluster.write(book.request_from_json(f'{{"seat": "http", "booking": {row}}}'.encode()))
    assert raft("scan", "seats").count(f'"price": "{number}"') == 3


def test_a_float_in_an_untyped_call_is_refused_for_a_decimal(cluster):
    with pytest.raises(CommandError, match="give it as a string"):
        cluster.write(["book", {"seat": "a", "booking": {"name": "a", "price": 12.5}}])


def test_an_export_is_imported_again_and_a_scan_takes_a_prefix(raft, tmp_path):
    rows = lines_of(*(([f"2030-01-0{day}", at], "/wA=") for day in (1, 2) for at in (1, 2, 10)))
    (tmp_path / "given").write_text(rows)
    assert raft("import", "log", "given") == "Imported 6 rows from given."
    assert raft("export", "log", "saved") == "Exported 6 rows to saved."
    assert (tmp_path / "saved").read_text() == rows.replace(" ", "")
    assert raft("scan", "log", "--prefix", "2030-01-02") == "\n".join(rows.splitlines()[3:])
    assert len(json.loads(raft("scan", "log", "--limit", "5", "--json"))) == 5


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ('{"key": "c", "value": {"name": "c", "price": "x"}}', "line 4: value.price"),
        ('{"key": 1, "value": {"name": "c"}}', "line 4: key: expected str"),
        ('{"key": "a", "value": {"name": "c"}}', "line 4: key: line 1 has the same one"),
        ('{"key": "c", "value": NaN}', "line 4: NaN is not JSON; write null"),
        ('{"key": "c", "value": 1e999}', "line 4: a number is out of range"),
        ('{"key": "c"}', "line 4: the object has 'key'"),
        ('{"key": "c", "value": {"na', "line 4: invalid JSON"),
    ],
)
def test_a_wrong_line_imports_nothing(raft, cluster, tmp_path, line, said):
    good = lines_of(*((key, {"name": key}) for key in "abx"))
    (tmp_path / "given").write_text(good + line)
    assert f"given: {said}" in raft("import", "seats", "given", code=1)
    assert raft("scan", "seats") == ""
    assert cluster.nodes[cluster.leader].replica.machine.commands.data.transfers == {}


@pytest.mark.parametrize("after", ["stage", "import"])
def test_a_new_leader_imports_nothing(raft, cluster, tmp_path, monkeypatch, after):
    write = Client.write

    def interrupted(self, command, timeout=None):
        if command[1].startswith(after) and command[4] is not True:
            cluster.crash(cluster.leader)
            monkeypatch.setattr(Client, "write", write)
        return write(self, command, 10)

    (tmp_path / "given").write_text(lines_of(*((key, {"name": key}) for key in "abc")))
    monkeypatch.setattr(Client, "write", interrupted)
    assert "run the command again" in raft("import", "seats", "given", code=1)
    assert raft("scan", "seats") == ""


def test_each_step_of_an_import_asks_the_followers_to_wait(raft, tmp_path, monkeypatch):
    notices = []
    monkeypatch.setattr(Watchdog, "announce", lambda _, seconds: notices.append(seconds))
    (tmp_path / "given").write_text(lines_of(*((key, 0) for key in range(10 * commands.LINES))))
    raft("import", "numbers", "given")
    assert len(notices) > 10


def test_an_export_has_the_rows_of_one_moment(raft, cluster, monkeypatch):
    for key in "abcd":
        raft("set", "seats", key, '{"name": "old"}')
    write = Client.write

    def disturbed(self, command, timeout=None):
        result = write(self, command, timeout)
        cluster.write(["book", {"seat": "d", "booking": {"name": "new"}}])
        return result

    monkeypatch.setattr(Client, "write", disturbed)
    assert raft("export", "seats").count("old") == 4


def test_a_row_that_an_older_release_cannot_read_is_named_and_can_be_corrected(raft, cluster):
    raft("set", "seats", "A0", '{"name": "Grace"}')
    older = cluster.code
    roll_out(cluster, load(PRELUDE + SOURCE.replace("name: str", "name: str | None")).Hall)
    raft("set", "seats", "A1", '{"name": null}')
    roll_out(cluster, older)
    error = raft("scan", "seats", code=1)
    assert 'seats["A1"].name' in error
    assert "raft data set" in error
    raft("set", "seats", "A1", '{"name": "Ada"}')
    assert "Ada" in raft("scan", "seats")


def test_a_stored_value_is_overwritten_unnamed_only_with_replace(raft, tmp_path):
    def stored():
        return [
            tuple(it["value"].values())[:2] for it in json.loads(raft("scan", "seats", "--json"))
        ]

    raft("set", "seats", "a", '{"name": "a", "price": "2"}')
    assert "--replace" in raft("set", "seats", "a", '{"name": "b"}', code=1)
    (tmp_path / "given").write_text(lines_of(("0", {"name": "0"}), ("a", {"name": "c"})))
    assert "line 2 differs" in raft("import", "seats", "given", code=1)
    assert stored() == [("a", "2")]
    raft("set", "seats", "a", '{"name": "b"}', "--replace")
    assert stored() == [("b", "0")]
    raft("import", "seats", "given", "--replace")
    raft("import", "seats", "given")
    assert stored() == [("0", "0"), ("c", "0")]


def test_an_older_release_keeps_the_fields_that_it_lacks(raft, cluster, tmp_path):
    older = cluster.code
    newer = load(PRELUDE + SOURCE.replace("Decimal(0)\n\n", "Decimal(0)\n    row: int = 0\n\n", 1))
    roll_out(cluster, newer.Hall)
    for key in "ab":
        raft("set", "seats", key, '{"name": "a", "row": 7}')
    roll_out(cluster, older)
    (tmp_path / "given").write_text(lines_of(("a", {"name": "imported"})))
    raft("import", "seats", "given", "--replace")
    raft("set", "seats", "b", '{"name": "set"}')
    roll_out(cluster, newer.Hall)
    rows = [each["value"] for each in json.loads(raft("scan", "seats", "--json"))]
    assert [(each["name"], each["row"]) for each in rows] == [("imported", 7), ("set", 7)]


def test_bytes_beside_a_text_are_imported_as_they_were_exported():
    release = Release("class App(Durable):\n    items: Table[int, bytes | str]")
    release.do("self.items.update({1: b'ab', 2: 'YWI='})")
    lines, *_ = release.write(["$data", "export", "items", None, None, b"out"])
    release.do("self.items.clear()")
    release.write(["$data", "stage", "items", b"in", True, [*enumerate(lines, 1)]])
    release.write(["$data", "import", "items", b"in", 2])
    assert release.see("[*self.items.values()]") == [b"ab", "YWI="]


def test_given_fields_are_stored_as_they_are_and_an_export_is_exact():
    source = """
from typing import Any
@dataclass
class Stock:
    total: int
    left: int = 0
    more: Any = None
    def __post_init__(self):
        self.left = self.total
class App(Durable):
    items: Table[int, Stock]
"""
    (release := Release(source)).write(["$data", "set", "items", "1", '{"total": 10}'])
    release.do("self.items[1].left -= 3")
    (line,), *_ = release.write(["$data", "export", "items", None, None, b"out"])
    release.do("self.items.clear()")
    release.write(["$data", "stage", "items", b"in", True, [[1, line]]])
    release.write(["$data", "import", "items", b"in", 1])
    assert release.see("self.items[1].left") == 7
    for value in "b'x'", "{1: 2}":
        release.do(f"self.items[1].more = {value}")
        assert release.write(["$data", "rows", "items", None, None, b"out"])[0]
        with pytest.raises(CommandError, match=r"items\[1\].more.*JSON cannot hold it"):
            release.write(["$data", "export", "items", None, None, b"out"])


def test_the_forms_that_postgresql_writes_are_accepted(raft):
    raft("set", "log", key := '["2030-01-01", 1]', r'"\\x616263"')
    raft("set", "numbers", "1", '"-Infinity"')
    raft("set", "numbers", "2", str(10**30))
    assert raft("get", "log", key) == '"YWJj"'
    assert [json.loads(raft("get", "numbers", each)) for each in "12"] == ["-inf", 1e30]
