"""A waiting worker starts a job only when the cluster has counted the attempt."""

import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from raft.blocking import BlockingClient
from raft.coordination import Item
from raft.testing.processes import ProcessCluster
from tests.contract.callers import until
from tests.objects.worker.app import App, Charge, Twisted
from tests.objects.worker.test_command import ROOT
from tests.objects.worker.test_worker import counts, worker_of


@pytest.mark.slow
@pytest.mark.raft_cluster(machine=App, nodes=3)
def test_a_job_with_one_attempt_runs_once_although_the_leader_dies_with_its_worker(raft_cluster):
    runs = []

    def die(job: Item[Charge]):
        runs.append(job.attempt)
        raft_cluster.crash(client)
        raft_cluster.crash(raft_cluster.leader)

    worker_of(die, lease_seconds=2).service(client := raft_cluster.client()).startService()
    raft_cluster.advance(2)
    Twisted(raft_cluster.client()).put("Charge", attempts=1)
    raft_cluster.advance(15)
    assert (runs, counts(raft_cluster)) == ([1], {"failed": 1})


@pytest.mark.slow
@pytest.mark.integration
def test_a_killed_worker_uses_an_attempt_only_if_it_has_started_the_job(tmp_path):
    cluster = ProcessCluster(tmp_path, 1, machine="coordination")
    command = [sys.executable, "-c", "from raft.cli.main import main; main()", "worker"]
    command += ["tests.objects.worker.fatal_app:worker", "-e", cluster.addresses[0]]
    with ExitStack() as stack:
        stack.callback(cluster.destroy)
        cluster.start_processes()
        client = stack.enter_context(BlockingClient(cluster.addresses, timeout_seconds=60))
        workers = []
        for _ in range(2):
            workers.append(stack.enter_context(subprocess.Popen(command, cwd=ROOT)))
            stack.callback(workers[-1].kill)
            assert until(lambda: client.read(["queue", "work"])["waiting"] == len(workers), 60)
        workers[0].kill()
        workers[0].wait()
        client.write(["put", "work", 1, {"attempts": 1}])
        assert workers[1].wait(60) == -signal.SIGKILL
        assert until(lambda: client.read(["queue", "work"])["failed"], 60)
