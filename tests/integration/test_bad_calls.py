"""Bad calls and migrations of a `Durable` class, on nodes that have their own processes."""

import os
import re
import resource
import signal
import time
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection

import pytest

from raft.blocking import BlockingClient
from raft.errors import CommandError, RaftError
from raft.testing.processes import ProcessCluster
from tests.contract.callers import until
from tests.integration.test_durable import raft

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]

FIRST = """
import mmap, os, pathlib, re, sqlite3, time
from raft.objects import Durable, Table, command, convert_rows, migration, query
HERE, DATABASE = pathlib.Path(__file__).parent, sqlite3.connect(":memory:")

def wait_for(name):
    while not (HERE / name).exists():
        time.sleep(0.02)

def fill_memory():
    # As in a container, this raises no MemoryError.
    pieces = []
    for _ in range(500):
        pieces.append(mmap.mmap(-1, 1 << 20))
        pieces[-1].write(bytes(1 << 20))
        time.sleep(0.002)
    os._exit(9)

class App(Durable):
    prices: Table[str, str]
    visits: int = 0

    @command
    def do(self, code: str) -> None:
        exec(code, {**globals(), "self": self})

    @query
    def see(self, code: str):
        return eval(code, {**globals(), "self": self})

    @query(thread=True)
    def see_in_thread(self, code: str):
        return self.see(code)
"""


def migrating(before="pass"):
    source = FIRST.replace("(Durable)", "(Durable, version=2)").replace("str, str]", "str, int]")
    return f"""{source}
    @migration(2)
    def convert(self) -> None:
        {before}
        convert_rows(self.prices, int)
        del self.prices["gone"]
"""


class Shop:
    def __init__(self, path, size, **settings):
        self.path = path
        settings = {"machine_path": str(path), "election_timeout": 1.0, **settings}
        self.cluster = ProcessCluster(path / "nodes", size, machine="app:App", settings=settings)
        self.nodes = list(self.cluster.nodes.values())
        self.client = BlockingClient(self.cluster.addresses, timeout_seconds=30)

    def deploy(self, source, *nodes, limits=None):
        (self.path / "app.py").write_text(source)
        for node in nodes or self.nodes:
            node.destroy()
        for node in nodes or self.nodes:
            node.start(limits)
        for node in nodes or self.nodes:
            assert until(lambda it=node: self.status(it) or not it.running, 30), node.log

    def do(self, code, *timeout):
        return self.client.write(["do", {"code": code}], *timeout)

    def see(self, code):
        with suppress(RaftError):
            return self.client.read(["see", {"code": code}])

    def status(self, node):
        with suppress(RaftError):
            return self.client.status(node.address, 0.5)
        return {}

    def problem(self, node, kind):
        def found():
            return [it for it in self.status(node).get("problems", ()) if it["kind"] == kind]

        assert until(found, 30), (self.status(node), node.log)
        return found()[0]["effect"]


def is_ready(node):
    port = re.search(r'(?m)^http = "tcp:(\d+)', node.config_path.read_text())[1]
    with closing(HTTPConnection("127.0.0.1", int(port), timeout=10)) as connection:
        connection.request("GET", "/health/ready")
        return connection.getresponse().status == 200


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    shops = []

    def start(size=1, limits=None, **settings):
        shops.append(shop := Shop(tmp_path, size, **settings))
        shop.deploy(FIRST, limits=limits)
        shop.do("self.prices.update(tea='3', gone='0')")
        return shop

    yield start
    for each in shops:
        each.client.close()
        each.cluster.destroy()


def test_the_status_names_a_hung_command_which_then_ends_without_an_election(start):
    shop = start(3, busy_timeout=4)
    before = shop.client.leader_status()
    follower = next(each for each in shop.nodes if each.id != before["id"])
    assert until(lambda: all(it["uptime_seconds"] for it in shop.status(follower)["members"]), 30)
    with pytest.raises(RaftError):
        shop.do("self.visits = 7; wait_for('never')", 0.5)
    assert shop.problem(follower, "slow-call").startswith("do() has run for")
    shop.do("self.visits += 1")
    assert (shop.see("self.visits"), shop.client.leader_status()["term"]) == (1, before["term"])
    assert "app.py:8, and has changed nothing" in shop.cluster.node(before["id"]).log


def test_a_regex_is_interrupted_and_a_wait_in_c_ends_the_node(start):
    shop = start(busy_timeout=0.5, call_timeout=0.5)
    with pytest.raises(RaftError):
        shop.do("re.match('(a+)+b', 'a' * 99)", 0.5)
    shop.do("pass")
    with pytest.raises(RaftError):
        shop.do("os.system('sleep 8')", 0.5)
    assert until(lambda: shop.nodes[0].exit_code == 1, 30)
    assert "do() cannot be interrupted" in shop.nodes[0].log


@pytest.mark.skipif(not os.path.exists("/proc/self/statm"), reason="needs /proc")
def test_a_call_that_fills_the_memory_fails_while_its_caller_waits(start):
    shop = start(limits=lambda: resource.setrlimit(resource.RLIMIT_DATA, (400 << 20,) * 2))
    with pytest.raises(CommandError, match="running out of memory"):
        shop.do("self.visits = 7; fill_memory()")
    for method in ("see", "see_in_thread"):
        with pytest.raises(CommandError, match="running out of memory"):
            shop.client.read([method, {"code": "fill_memory()"}])
    assert shop.see("self.visits") == 0


def test_a_call_that_keeps_crashing_is_named_and_paused_until_a_deploy(start):
    shop = start()
    (node,) = shop.nodes
    code = "import resource as r; r.setrlimit(r.RLIMIT_CORE, (0, 0)); os.abort()"

    def crash():
        with (
            BlockingClient(shop.cluster.addresses, timeout_seconds=2) as client,
            suppress(RaftError),
        ):
            client.write(["do", {"code": code}])
        return not node.running

    for _ in range(2):
        assert until(crash, 30)
        shop.deploy(FIRST)
        assert "The last process of this node ended during do()" in node.log
    with pytest.raises(CommandError, match="repeatedly ended the process"):
        shop.do(code)
    shop.do("self.visits = 1")
    shop.deploy(FIRST.replace("def wait_for", "os.abort = int\ndef wait_for"))
    shop.do(code)


def test_a_wrong_migration_halts_the_deploy_until_its_row_is_corrected(start):
    shop = start(3)
    first, *others = shop.nodes
    shop.do("self.prices['water'] = 'free'")
    shop.deploy(migrating(), first)
    assert "ValueError" in shop.problem(others[0], "rehearsal")
    assert not is_ready(first)
    assert "at the row prices['water']" in first.log
    for each in (second := others.pop(), first):
        shop.deploy(migrating(), each)
        assert not until(lambda: is_ready(first) or is_ready(second), 2)
    shop.do("self.prices['water'] = '0'")
    assert until(lambda: is_ready(first) and is_ready(second), 30)
    assert "the table prices shrinks from 3 to 2" in shop.problem(first, "shrinking")
    assert shop.see("dict(self.prices)") == {"tea": "3", "gone": "0", "water": "0"}
    for each in others:
        shop.deploy(migrating(), each)
    assert until(lambda: shop.see("dict(self.prices)") == {"tea": 3, "water": 0}, 30)


def test_a_rehearsal_fails_without_the_space_for_the_backup(start):
    shop = start(3)
    first, other, _ = shop.nodes
    greedy = "import raft.objects.node.migration_backup as backup; backup.COPIES = 1 << 60"
    shop.deploy(f"{migrating()}\n{greedy}\n", first)
    assert "free space" in shop.problem(other, "rehearsal")
    assert not is_ready(first)


def test_a_migration_that_ends_the_process_does_not_keep_two_nodes_crashing(start, tmp_path):
    shop = start(3)
    first, second, former = shop.nodes
    source = migrating("(HERE / 'go').exists() or os._exit(9)")
    for node, crashes in (first, 2), (second, 1):
        for _ in range(crashes):
            shop.deploy(source, node)
            assert until(lambda it=node: it.exit_code == 9, 30), node.log
        shop.deploy(source, node)
        assert until(lambda it=node: "is not rehearsed" in it.log or not it.running, 30)
        assert not is_ready(node)
    assert "process has ended during the rehearsal" in shop.problem(former, "rehearsal")
    shop.do("self.visits = 1")
    (tmp_path / "go").touch()
    first.signal(signal.SIGTERM)
    assert until(lambda: not first.running, 30)
    shop.deploy(source, first)
    assert until(lambda: is_ready(first) and is_ready(second), 30)


def test_with_manual_upgrades_the_first_node_rehearses_and_stays_ready(start):
    shop = start(3, upgrades="manual")
    first, second, third = shop.nodes
    shop.do("self.prices['water'] = 'free'")
    shop.deploy(migrating(), first)
    assert "ValueError" in shop.problem(third, "rehearsal")
    assert until(lambda: is_ready(first), 30)
    shop.deploy(migrating(), second)
    assert "ValueError" in shop.problem(second, "rehearsal")
    shop.do("self.prices['water'] = '0'")
    shop.problem(first, "shrinking")
    status = raft("status", "-e", first.address)
    assert "has rehearsed the migration successfully" in status
    assert "It changes prices in 2 rows." in status
    shop.deploy(migrating(), third)
    finalized = raft("upgrade", "finalize", "--yes", "-e", first.address)
    assert "In its rehearsal, the migration changes prices in 2 rows." in finalized


def test_a_restore_ends_the_result_of_a_rehearsal(start, tmp_path):
    shop = start(3, upgrades="manual")
    first = shop.nodes[0]
    shop.do("self.prices['water'] = 'free'")
    raft("backup", tmp_path / "bad", "-e", first.address)
    shop.do("self.prices['water'] = '0'")
    shop.deploy(migrating(), first)
    shop.problem(first, "shrinking")
    raft("restore", tmp_path / "bad", "--replace", "--yes", "-e", first.address)
    assert "ValueError" in shop.problem(first, "rehearsal")
    assert "successfully" not in raft("status", "-e", first.address)


def test_reads_go_on_during_a_migration_and_the_state_before_it_can_be_restored(start, tmp_path):
    shop = start()
    (node,) = shop.nodes
    shop.cluster.terminate()
    assert until(lambda: not node.running, 30)
    (tmp_path / "app.py").write_text(migrating())
    shown = raft("replay", "--config", node.config_path, "--migrate")
    assert "prices shrinks from 2 to 1" in shown
    assert "Gone from prices, for example:\n  prices[" in shown
    shop.deploy(migrating("wait_for('go')"))
    assert "reads go on" in shop.problem(node, "migrating")
    with pytest.raises(RaftError):
        shop.do("self.visits = 7", 0.3)
    assert (shop.see("self.visits"), is_ready(node)) == (0, True)
    (tmp_path / "go").touch()
    shop.do("self.prices['tea'] += self.visits + 1")
    assert shop.see("dict(self.prices)") == {"tea": 4}
    (backup,) = tmp_path.glob("nodes/*/before-migration.backup")
    assert backup.stat().st_mode & 0o777 == 0o600
    (saved := tmp_path / "saved").write_bytes(backup.read_bytes())
    os.utime(backup, (0, time.time() - 8 * 86400))
    shop.deploy(migrating())
    assert until(lambda: not backup.exists(), 30)
    node.destroy()
    backup.parent.rename(tmp_path / "migrated")
    (record,) = tmp_path.glob("nodes/*.bootstrapped")
    record.unlink()
    shop.deploy(FIRST)
    raft("restore", "-e", node.address, saved, "--replace")
    assert '"gone": "0"' in raft(
        "read", "-e", node.address, '["see", {"code": "dict(self.prices)"}]'
    )


def test_after_two_lost_leaders_only_finalize_tries_again(start, tmp_path):
    shop = start()
    source = migrating("(HERE / 'go').exists() or os._exit(9); DATABASE.execute('select 1')")
    for _ in range(2):
        shop.deploy(source)
        assert until(lambda: shop.nodes[0].exit_code == 9, 30)
    shop.deploy(source)
    assert "2 leaders were lost" in shop.problem(shop.nodes[0], "migration")
    (tmp_path / "go").touch()
    assert shop.client.finalize_upgrade()
    assert shop.see("dict(self.prices)") == {"tea": 3}


def test_a_hung_migration_is_given_up_unless_an_operator_waits(start):
    shop = start(call_timeout=0.5)
    shop.deploy(migrating("time.sleep(2)"))
    assert "convert() was interrupted" in shop.problem(shop.nodes[0], "migration")
    shop.do("self.visits = 1")
    assert shop.client.finalize_upgrade()


@pytest.mark.deep
def test_a_node_with_the_former_release_cancels_a_running_migration(start):
    shop = start(3)
    shop.deploy(migrating("wait_for('never')"))
    shop.problem(shop.nodes[0], "migrating")
    shop.deploy(FIRST, next(it for it in shop.nodes if it.id != shop.client.leader()[0]))
    assert until(lambda: shop.see("self.prices['tea']") == "3", 30)
    shop.do("self.prices['tea'] = '4'")


@pytest.mark.deep
def test_a_clean_stop_during_a_migration_is_no_lost_attempt(start):
    shop = start()
    for _ in range(3):
        shop.deploy(migrating("wait_for('go')"))
        shop.problem(shop.nodes[0], "migrating")
        shop.cluster.terminate()
        assert until(lambda: not shop.nodes[0].running, 30)


def test_a_migration_that_outgrows_the_quota_halts_the_deploy(start):
    shop = start(3, quota_bytes=50_000)
    growth = "        self.prices.update((str(n), n) for n in range(999))\n"
    shop.deploy(migrating() + growth, shop.nodes[0])
    assert "its quota is 50,000" in shop.problem(shop.nodes[0], "rehearsal")


def migrate_within_500_mib(shop, row_count):
    source = (
        f"{migrating()}        self.prices.update((f'{{n:4000}}', n) for n in range({row_count}))\n"
    )
    limits = partial(resource.setrlimit, resource.RLIMIT_DATA, (500 << 20,) * 2)
    shop.deploy(source, shop.nodes[0], limits=limits)


def test_a_migration_whose_rows_would_not_fit_into_memory_is_refused(start):
    shop = start()
    # Three copies of these rows would fit. The estimate exceeds the whole limit, so the
    # result does not depend on how many threads the node has started.
    migrate_within_500_mib(shop, 32_000)
    assert "storing its rows needs about" in shop.problem(shop.nodes[0], "migration")
    shop.deploy(FIRST)
    assert shop.see("dict(self.prices)") == {"tea": "3", "gone": "0"}


def test_a_migration_whose_rows_fit_into_limited_memory_is_stored(start):
    shop = start()
    migrate_within_500_mib(shop, 12_000)
    assert until(lambda: shop.see("len(self.prices)") == 12_001, 30), shop.nodes[0].log


def test_a_rehearsal_refuses_what_the_switch_would_refuse_for_lack_of_memory(start):
    shop = start(3)
    migrate_within_500_mib(shop, 22_500)
    assert "storing its rows needs about" in shop.problem(shop.nodes[0], "rehearsal")
