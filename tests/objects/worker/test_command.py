"""`raft worker`, and the commands for failed and wrong jobs, against a node with TLS."""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from raft.blocking import BlockingClient
from raft.cli.main import run
from raft.testing.processes import ProcessCluster
from tests.contract.callers import until
from tests.objects.worker.app import Blocking

ROOT = Path(__file__).parents[3]


@pytest.mark.integration
@pytest.mark.slow
def test_a_worker_with_a_hung_job_exits_and_an_admin_purges_its_queue(tmp_path, capsys):
    settings = {"machine_path": str(Path(__file__).parent)}
    cluster = ProcessCluster(tmp_path, 1, machine="app:App", settings=settings, tls=True)

    def options(role):
        return ["-e", cluster.addresses[0], "-t", "60", f"--certificate={tmp_path}/tls/{role}.pem"]

    with ExitStack() as stack:
        stack.callback(cluster.destroy)
        main = [sys.executable, "-c", "from raft.cli.main import main; main()"]
        command = [*main, "worker", "tests.objects.worker.app:worker", *options("writer")]
        worker = stack.enter_context(subprocess.Popen(command, cwd=ROOT, stderr=subprocess.PIPE))
        stack.callback(worker.kill)
        cluster.start_processes()
        client = BlockingClient(
            cluster.addresses, tls=cluster.credentials("writer"), timeout_seconds=60
        )
        app = Blocking(stack.enter_context(client))
        app.put("Charge", 2, attempts=1)
        assert until(lambda: app.seen() and client.read(["queue", "work"])["failed"], 60)
        worker.terminate()
        log = worker.communicate(timeout=60)[1].decode()
        assert (worker.returncode, log.count("Traceback"), log.count("given up")) == (0, 1, 1), log
        assert run(["coordination", "failed", "work", *options("reader")]) == 0
        assert capsys.readouterr().out.endswith(" SystemExit\n")
        assert run(["coordination", "failed", "work", *options("admin")]) == 0
        assert "SystemExit: out of paper" in capsys.readouterr().out
        app.put("Charge", 1200)
        assert run(["coordination", "queues", *options("reader")]) == 0
        shown = dict(zip(*map(str.split, capsys.readouterr().out.splitlines()), strict=True))
        assert (int(shown["waiting"]) >= 1200, shown["idle-workers"]) == (True, "0")
        assert run(["coordination", "queues", "--json", *options("reader")]) == 0
        (counts,) = json.loads(capsys.readouterr().out)
        assert (counts["ready"] >= 1200, counts["waiting"]) == (True, 0)
        assert run(["coordination", "purge", "work", "--yes", *options("writer")]) == 1
        assert run(["coordination", "purge", "work", *options("admin")]) == 1
        assert run(["coordination", "purge", "wrok", "--yes", *options("admin")]) == 1
        assert run(["coordination", "purge", "work", "--yes", *options("admin")]) == 0
        assert "Removed 1,202 job" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("app.py", "is not MODULE:NAME"),
        ("no_such_module:worker", "install it"),
        ("tests.objects.worker.app:App", "is not a Worker"),
    ],
)
def test_a_wrong_name_is_refused(name, text, capsys, monkeypatch):
    monkeypatch.setattr(sys, "path", sys.path[:])
    assert run(["worker", name, "-e", "unix:unused"])
    assert text in capsys.readouterr().err
