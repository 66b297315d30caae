"""Failed jobs show in the metrics and alerts, and one command retries them."""

import json
from contextlib import suppress

import pytest
import yaml

from raft.blocking import BlockingClient, BlockingCoordination
from raft.cli.main import run as raft
from raft.testing.processes import ProcessCluster
from tests.ops.test_backup_age import DEPLOY, run

pytestmark = pytest.mark.integration


def test_one_command_retries_all_failed_jobs_of_a_queue(tmp_path, capsys):
    cluster = ProcessCluster(tmp_path, 1, machine="coordination")
    endpoint = "-e", cluster.addresses[0]
    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses, timeout_seconds=30) as client:
            names = ["odd name", "odd name", "other"]
            list(client.write_many(["put", name, 0, {"attempts": 1}] for name in names))
        with BlockingCoordination(cluster.addresses) as c:
            for name in names:
                c.queue(name).get().back()
            assert raft(["coordination", "retry", "other", *endpoint]) == 2
            assert raft(["coordination", "retry", "other", "--all", *endpoint]) == 0
            capsys.readouterr()
            raft(["status", *endpoint])
            assert "raft coordination retry 'odd name' --all" in capsys.readouterr().out
            assert raft(["coordination", "retry", "odd name", "--all", *endpoint]) == 0
            assert "Put 2 failed" in capsys.readouterr().out
            assert [c.queue(name).counts()["ready"] for name in names[1:]] == [2, 1]
    finally:
        cluster.destroy()


def test_jobs_that_wait_for_an_attempt_are_listed_and_retried_at_once(tmp_path, capsys):
    settings = {"machine_path": str(DEPLOY.parents[1])}
    cluster = ProcessCluster(tmp_path, 1, machine="tests.objects.worker.app:App", settings=settings)

    def said(*words):
        assert raft(["coordination", *words, "-e", cluster.addresses[0], "--json"]) == 0
        return json.loads(capsys.readouterr().out)

    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses, timeout_seconds=30) as client:
            client.write(["put", {"kind": "Charge", "count": 2}])
            client.write(["put", {"kind": "Charge", "delay": 600}])
        with BlockingCoordination(cluster.addresses, timeout_seconds=30) as c:
            queue = c.queue("work", backoff=True)
            for _ in range(2):
                with suppress(ConnectionError), queue.get():
                    raise ConnectionError("no bank")
            rows = said("failed", "work", "--waiting")
            found = [(it["error"], it["attempts"]) for it in rows]
            assert found == [("ConnectionError: no bank", 1)] * 2
            assert said("retry", "work", "--all")["items"] == 0
            assert said("retry", "work", "--waiting")["items"] == 2
            assert (queue.counts()["ready"], said("failed", "work", "--waiting")) == (2, [])
    finally:
        cluster.destroy()


@pytest.mark.parametrize(
    ("metric", "alert"),
    [("raft_failed_jobs", "RaftJobsFailed"), ("raft_failing_timers", "RaftTimersFailing")],
)
def test_the_alerts_fire(tmp_path, metric, alert):
    firing = f'count(ALERTS{{alertname="{alert}",alertstate="firing"}}) or vector(0)'
    case = {
        "interval": "1m",
        "input_series": [{"series": f'{metric}{{job="a"}}', "values": "0x9 2x9"}],
        "promql_expr_test": [
            {"expr": firing, "eval_time": at, "exp_samples": [{"labels": "{}", "value": count}]}
            for at, count in (("9m", 0), ("15m", 1))
        ],
    }
    (tmp_path / "t").write_text(
        yaml.dump({"rule_files": [str(DEPLOY / "alerts.yaml")], "tests": [case]})
    )
    run("promtool", "test", "rules", tmp_path / "t")
