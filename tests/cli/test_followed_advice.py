"""Each test provokes an error or a warning, does what it says, and checks the effect."""

import gzip
import json
import os
import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from raft.blocking import BlockingClient, BlockingCoordination
from raft.cli import main
from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120)]

SHOP = "tests.slips.shop:Shop"
WORKER = "--worker tests.slips.shop:worker"


@pytest.fixture
def raft(capfd, monkeypatch, tmp_path, pytestconfig):
    """Run a command line, and return what it has printed."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RAFT_CONTEXTS_FILE", "contexts.toml")
    monkeypatch.setenv("RAFT_TIMEOUT", "30")
    monkeypatch.setenv("PYTHONPATH", str(pytestconfig.rootpath))
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")

    def run(line, fails=False):
        line = line.removeprefix("raft ")
        with open(os.devnull) as nothing:
            monkeypatch.setattr("sys.stdin", nothing)
            # Some commands run the reactor, which a process can do only once.
            if re.search(r"^(restore|member|join|gzip)|\$\(", line):
                script = line if line.startswith("gzip") else f"raft {line}"
                code = subprocess.run(["sh", "-c", script], stdin=nothing, timeout=90).returncode
            else:
                code = main.run(shlex.split(line))
        said = "".join(capfd.readouterr())
        assert fails is None or bool(code) == fails, f"{line}: {said}"
        return said

    return run


@pytest.fixture
def serve(raft, monkeypatch, tmp_path):
    """Start a cluster, which the following commands use."""
    with ExitStack() as stack:

        def start(machine, size=1, name="demo"):
            cluster = ProcessCluster(tmp_path / name, size, machine=machine, cluster=name)
            stack.callback(cluster.destroy)
            monkeypatch.setenv("RAFT_ENDPOINTS", ",".join(cluster.addresses))
            cluster.start_processes()
            with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
                client.open_session()
            return cluster

        yield start


def until(condition):
    deadline = time.monotonic() + 60
    while not (found := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return found


def stop(node):
    node.destroy()
    until(lambda: not node.running)


def follow(raft, line, advice, cure=None, fails=True):
    """Check that `line` gives `advice`, and run `cure`, or else `line` with that option."""
    assert advice in " ".join(raft(line, fails).split())
    return raft(cure or f"{line} {advice}")


def test_the_advice_on_certificates_and_new_files(raft):
    issue = "certs issue pki writer/a"
    follow(raft, issue, "`raft certs init`", "certs init pki node1 --cluster c")
    raft(issue)
    assert "a.pem" in follow(raft, "certs renew pki", "--all", fails=False)
    raft("certs rollover pki")
    follow(raft, "certs rollover pki --finish", "`raft certs renew`", "certs renew pki")
    raft("certs rollover pki --finish")
    follow(raft, "certs token peer/n t", "`raft certs issue`", "certs issue pki peer/n")
    follow(raft, "init pki --join 2 --tls", "--cluster", "init pki --join 2 --tls --cluster c")
    follow(raft, "init secured --host a.example", "--tls")
    follow(raft, "init plain --host a.example", "--allow-plaintext")
    follow(raft, "init plain --join 4", "--host", "init plain --join 4 --host b.example")


def test_the_advice_on_releases(raft):
    Path("r.json").write_text("")
    assert "`raft release describe`" in raft(f"release check r.json {SHOP}", fails=True)
    Path("r.json").write_text(raft(f"release describe {SHOP} {WORKER}"))
    check = f"release check r.json {SHOP}"
    assert "Nothing has changed" in follow(raft, check, "--worker", f"{check} {WORKER}")


@pytest.mark.slow
def test_the_advice_on_keys_contexts_and_backups(raft, serve):
    (address,) = serve("kv").addresses
    Path("FILE").write_text("-a\nb")
    follow(raft, "kv set k -", '-- "$(cat FILE)"', 'kv set k -- "$(cat FILE)"')
    assert raft("kv get k") == "-a\nb\n"
    follow(raft, "kv set k -", "-- - for a dash", "kv set k -- -")
    assert raft("kv get k") == "-\n"
    follow(raft, "kv set k -5", "after all options and --", "kv set k -- -5")
    follow(raft, "kv cas new 1", "--absent KEY NEW", "kv cas --absent new 1")
    raft("kv set n 5 --json")
    follow(raft, "kv cas n 5 6", "--json", f"kv cas n {raft('kv get n --json')} 6 --json")
    read = """read '["get", "n"]' --max-age 9"""
    assert follow(raft, read, "'bounded'", f"{read} --consistency bounded") == "6\n"

    Path("contexts.toml").write_text("nonsense")
    assert "remove the file" in raft("context list", fails=True)
    Path("contexts.toml").unlink()
    follow(raft, "kv get n --context c", "`raft context set`", f"context set c -e {address}")

    raft("keys new keys")
    raft("backup b --encryption-keys keys")
    follow(
        raft, "backup --verify b", "--encryption-keys", "backup --verify b --encryption-keys keys"
    )
    raft("kv delete n")
    follow(raft, "restore b --encryption-keys keys --replace --context c", "--yes --cluster demo")
    assert raft("kv get n") == "6\n"


@pytest.mark.slow
def test_the_advice_on_sql(raft, serve):
    serve("sqlite")
    raft("sql run \"CREATE TABLE t (n INTEGER, s TEXT); INSERT INTO t VALUES (1, '7'), (8, '')\"")
    query = 'sql run "SELECT n FROM t WHERE n + 0 > ?" --json'
    said = follow(raft, f"{query} 7", "--number", f"{query} --number 7")
    assert json.loads(said)["rows"] == [[8]]
    follow(raft, "sql --timeout 30 dump", "raft sql dump ...", "sql dump --timeout 30 d.sql")
    follow(raft, "sql load d.sql", "--replace")
    Path("FILE").write_bytes(gzip.compress(Path("d.sql").read_bytes()))
    raft('sql run "DROP TABLE t"')
    follow(raft, "sql load FILE", pipe := "gzip -dc FILE | raft sql load -", pipe)
    assert "8" in raft('sql run "SELECT max(n) FROM t"')

    numbers = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {})"
    slow = f'sql run "{numbers.format(1_000_000)} SELECT max(x) FROM c" --timeout'
    # On a busy host, the client's own timeout can come before the node's refusal.
    until(lambda: "--timeout" in raft(f"{slow} 0.1", fails=True))
    assert "1000000" in raft(f"{slow} 60")


@pytest.mark.deep
def test_a_write_with_too_many_steps_is_not_told_to_wait_longer(raft, serve):
    """Its limit does not depend on the timeout."""
    serve("sqlite")
    endless = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT max(x) FROM c"
    said = raft(f'sql run "CREATE TABLE t AS {endless}"', fails=True)
    assert "too many steps" in said
    assert "--timeout" not in said


@pytest.mark.slow
def test_the_advice_on_rows_jobs_and_limits(raft, serve):
    addresses = serve(SHOP).addresses
    Path("rows").write_text('{"id": "a", "amount": 1}\n{"id": "b", "amount": 2}\n')
    follow(raft, "data import orders rows", "--key-field", "data import orders rows --key-field id")
    scan = "data scan orders --limit 1"
    assert '"b"' in follow(raft, scan, "--prefix", f"{scan} --prefix b", fails=False)

    def remedies(kind):
        found = json.loads(raft("status --json", fails=None))["problems"]
        return [step["run"] for it in found if it["kind"] == kind for step in it["remedy"]]

    with BlockingCoordination(addresses, timeout_seconds=30) as c:
        c.queue("my mail").put("hello", attempts=1)
        with suppress(KeyError), c.queue("my mail").get():
            raise KeyError
        raft("""write '["limits", {"keys": 1}]'""")
        c.set("a", 1)
        for kind in ("jobs", "limit"):
            for command in until(lambda kind=kind: remedies(kind)):
                raft(command)
            until(lambda kind=kind: not remedies(kind))
        c.set("b", 1)
    assert "Removed 1" in follow(raft, "coordination purge 'my mail'", "--yes")


@pytest.mark.deep
def test_the_state_before_a_start_with_the_wrong_machine_is_saved_and_restored(raft, serve):
    machine = "examples.counter:Counter"
    node = serve(machine).node("node1")
    raft("""write '["add", "a", 1]'""")
    stop(node)
    right = node.config_path.read_text()
    node.config_path.write_text(right.replace(machine, "kv"))
    # The node would refuse this start if it has saved a digest already.
    (node.data_directory / "state-machine").write_text("any\n")
    node.start()
    raft("""write '["set", "b", 1]'""")
    stop(node)
    node.config_path.write_text(right)
    node.start()
    (advice,) = until(lambda: re.findall("`(raft replay DIR .*?)`", node.log))[:1]
    stop(node)
    raft(advice.replace("DIR", str(node.data_directory)).replace("MACHINE", machine))
    serve(machine, name="new")
    raft("restore FILE")
    assert json.loads(raft("""read '"a"'"""))[0] == 1


@pytest.mark.deep
def test_a_member_that_has_lost_its_data_is_removed_and_added_again(raft, serve):
    cluster = serve("kv", 3)
    raft("kv set a 1")
    stop(node := cluster.node("node3"))
    shutil.rmtree(node.data_directory)
    node.config_path.write_text(node.config_path.read_text().partition("\n[[members]]")[0])
    node.start()
    join = f"join --config {node.config_path} -e {cluster.addresses[0]}"
    follow(raft, join, "Remove it first, and then add it again", "member remove node3 --yes")
    raft(join)
    assert raft(f"""read '["get", "a"]' --consistency local -e {node.address}""") == '"1"\n'


@pytest.mark.deep
def test_a_database_that_was_copied_into_a_node_is_moved_out_and_loaded(raft, serve):
    node = serve("sqlite").node("node1")
    stop(node)
    files = filter(Path.is_file, node.data_directory.rglob("*"))
    (path,) = (each for each in files if each.read_bytes().startswith(b"SQLite format"))
    for each in path.parent.glob(f"{path.name}*"):
        each.unlink()
    with closing(sqlite3.connect(path)) as own:
        own.execute("CREATE TABLE t AS SELECT 42 AS n")
    node.start()
    until(lambda: "raft sql load FILE" in node.log)
    stop(node)
    path.rename("FILE")
    node.start()
    raft("sql load FILE")
    assert "42" in raft('sql run "SELECT n FROM t"')
