"""Nodes and `raft sql load` with two real versions of SQLite."""

import signal
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from raft.blocking import BlockingClient
from raft.errors import CommandError
from raft.sqlite.versions import NEWEST
from raft.testing.processes import ProcessCluster
from tests.contract.callers import until
from tests.sqlite.other_sqlite import other_library, output_of

pytestmark = [
    *(pytest.mark.integration, pytest.mark.slow),
    *(pytest.mark.no_fork, pytest.mark.deadline(180)),
]

SHOP = [
    "CREATE TABLE item (id INTEGER PRIMARY KEY, net REAL, gross AS (round(net * 1.19, 2)))",
    "CREATE INDEX by_gross ON item (gross)",
    "CREATE INDEX by_text ON item (CAST(net / 3 AS TEXT))",
    "CREATE INDEX cheap ON item (net) WHERE round(net * 1.19, 2) < 377.825",
    "INSERT INTO item (net) VALUES (10), (317.5)",
]
LOOKUPS = [
    "by_gross WHERE gross = round(317.5 * 1.19, 2)",
    "by_text WHERE CAST(net / 3 AS TEXT) = CAST(317.5 / 3 AS TEXT)",
    "cheap WHERE round(net * 1.19, 2) < 377.825",
]


@pytest.fixture(scope="module")
def other():
    return other_library()


@pytest.fixture
def file_of_other(other, tmp_path):
    path = tmp_path / "shop.db"
    script = f"import sqlite3; sqlite3.connect({str(path)!r}).executescript({';'.join(SHOP)!r})"
    output_of(script, other)
    with closing(sqlite3.connect(path)) as database:
        if database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]:
            pytest.skip("both versions of SQLite compute the same entries")
    return path


class Shop:
    def __init__(self, cluster, client):
        self.cluster, self.client = cluster, client

    def restart(self, id, variables):
        node = self.cluster.node(id)
        if node.running:
            node.signal(signal.SIGTERM)
            assert until(lambda: not node.running, 30)
        with pytest.MonkeyPatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            node.start()

    def wait_for_newest_version(self):
        assert until(lambda: self.client.leader_status().get("machine_version") == NEWEST, 60)

    def check_indexes(self):
        for lookup in LOOKUPS:
            scan = f"NOT INDEXED {lookup.partition(' ')[2]}"
            found, expected = (
                self.client.read(["query", f"SELECT id FROM item {each} ORDER BY id"])["rows"]
                for each in (f"INDEXED BY {lookup}", scan)
            )
            assert found == expected != [], lookup
        assert self.client.write(["execute", "DELETE FROM item WHERE id = 2"])["rowcount"] == 1
        self.client.write(["execute", "INSERT INTO item (net) VALUES (317.5)"])

    def raft(self, variables, *words):
        words = [*map(str, words), "-e", self.cluster.addresses[0], "-t", "30"]
        output_of(f"from raft.cli.main import run; raise SystemExit(run({words!r}))", variables)


@contextmanager
def shop_of(path, *libraries):
    cluster = ProcessCluster(path / "nodes", len(libraries), machine="sqlite")
    try:
        with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
            shop = Shop(cluster, client)
            for id, variables in zip(cluster.nodes, libraries, strict=True):
                shop.restart(id, variables)
            shop.wait_for_newest_version()
            yield shop
    finally:
        cluster.destroy()


def test_indexes_are_right_after_an_upgrade_a_downgrade_and_a_load(other, file_of_other, tmp_path):
    with shop_of(tmp_path, {}) as shop:
        (node,) = shop.cluster.nodes.values()
        shop.client.write(["many", [[each] for each in SHOP]])
        for variables, rebuilds in (other, 3), (other, 3), ({}, 6):
            shop.restart(node.id, variables)
            shop.check_indexes()
            assert node.log.count("Rebuilding the index") == rebuilds
        # First the command rebuilds them. Then the leader does, to check and to install the file.
        for variables, rebuilds in ({}, 6), (other, 12):
            shop.raft(variables, "sql", "load", file_of_other, "--replace", "--yes")
            shop.check_indexes()
            assert node.log.count("Rebuilding the index") == rebuilds


def test_a_recent_function_works_once_all_members_have_it(other, tmp_path):
    if sqlite3.sqlite_version_info >= (3, 45):
        pytest.skip("this Python's SQLite has jsonb()")
    store = ["execute", "INSERT INTO document VALUES (jsonb('[1]'))"]
    with shop_of(tmp_path, other, other, {}) as shop:
        last = [*shop.cluster.nodes][-1]
        shop.client.write(["execute", "CREATE TABLE document (content)"])
        with pytest.raises(CommandError, match=f"needs SQLite 3.45 .* but {last} has SQLite"):
            shop.client.write(store)
        shop.restart(last, other)
        members = lambda: shop.client.leader_status()["members"]  # noqa: E731
        assert until(lambda: len({each["engine"] for each in members()}) == 1, 60)
        shop.client.write(store)
        assert shop.client.read(["query", "SELECT json(content) FROM document"])["rows"] == [
            ["[1]"]
        ]


def test_the_functions_of_the_other_library(other, tmp_path):
    words = ["-q", f"--basetemp={tmp_path}/inner", "-p", "no:cacheprovider"]
    words += ["tests/sqlite/test_sqlite_functions.py", "tests/compat/test_sqlite_log.py"]
    found = output_of(f"import pytest; raise SystemExit(pytest.main({words!r}))", other)
    assert "skipped" not in found


@pytest.mark.deep
@pytest.mark.parametrize("megabytes", [0, 200])
def test_a_rolling_upgrade_under_writes_keeps_the_rows_equal(other, tmp_path, megabytes):
    """With `-s`, it prints the longest write, which the guide to SQLite quotes."""
    insert = ["execute", "INSERT INTO t (text) VALUES (quote(0.1 + 0.2)) RETURNING *"]
    rows, seconds, is_done = [], [], threading.Event()

    def write():
        while not is_done.wait(0.02):
            began = time.monotonic()
            rows.extend(shop.client.write(insert)["rows"])
            seconds.append(time.monotonic() - began)

    with shop_of(tmp_path, {}, {}, {}) as shop, ThreadPoolExecutor() as pool:
        shop.client.write(["execute", "CREATE TABLE t (id INTEGER PRIMARY KEY, text)"])
        shop.client.write(["execute", "CREATE TABLE ballast (content)"])
        for _ in range(megabytes):
            shop.client.write(["execute", "INSERT INTO ballast VALUES (zeroblob(1000000))"])
        writing = pool.submit(write)
        try:
            for id in shop.cluster.nodes:
                shop.raft({}, "member", "can-stop", id, "--wait", 60)
                shop.restart(id, other)
                time.sleep(5)
            assert until(lambda: not shop.client.leader_status()["problems"], 60)
        finally:
            is_done.set()
        writing.result()
        print(f"the longest of {len(rows)} writes took {max(seconds):.1f} s")
        assert len({text for _, text in rows}) == 2
        for address in shop.cluster.addresses:
            with BlockingClient(address, timeout_seconds=60) as client:
                found = client.read(["query", "SELECT * FROM t"], consistency="linearizable")
                assert found["rows"] == rows
