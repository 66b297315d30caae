"""The metric and the alert for the last backup, and the units of the scheduled one."""

from __future__ import annotations

import shutil

import pytest
import yaml

from raft.formats.backup_file import BackupWriter
from raft.ops.metrics import Metrics
from tests.node.deployment import Adder, Deployment
from tests.ops.test_deploy import DEPLOY, run

METRIC = "raft_last_backup_timestamp_seconds"


def metric(cluster):
    (found,) = (each for each in Metrics(cluster.nodes["n1"]).collect() if each.name == METRIC)
    return found.samples[0].value


@pytest.mark.parametrize("through", ["client", "node"])
def test_only_a_saved_backup_counts_also_after_a_restart(tmp_path, monkeypatch, through):
    def full(_):
        raise OSError("no space")

    with Deployment(Adder, nodes=1) as cluster:
        source = cluster.caller if through == "client" else cluster.nodes["n1"]
        with monkeypatch.context() as patch:
            patch.setattr(BackupWriter, "commit", full)
            # Failed attempts do not use up the limit of concurrent backups.
            for _ in range(cluster.nodes["n1"].settings.bounds.backups + 1):
                with pytest.raises(OSError, match="no space"):
                    cluster.run(source.backup(str(tmp_path / "backup"), 1))
        assert metric(cluster) == 0
        saved = cluster.run(source.backup(str(tmp_path / "backup")))
        cluster.advance(1)
        cluster.install("n1")
        assert metric(cluster) == getattr(saved, "meta", saved).taken_at > 0


@pytest.mark.integration
def test_the_alert_fires_when_no_node_has_made_a_backup_for_a_day(tmp_path):
    """The node that made the backup in hour 30 is gone from hour 33 on."""
    series = {"a": "0x29 108000x2", "b": "0x70"}
    firing = 'count(ALERTS{alertname="RaftBackupOld",alertstate="firing"}) or vector(0)'
    case = {
        "interval": "1h",
        "input_series": [
            {"series": f'{METRIC}{{job="a",instance="{id}"}}', "values": values}
            for id, values in series.items()
        ],
        "promql_expr_test": [
            {"expr": firing, "eval_time": at, "exp_samples": [{"labels": "{}", "value": count}]}
            for at, count in (("29h", 1), ("31h", 0), ("55h", 0), ("59h", 1))
        ],
    }
    rules = {"rule_files": [str(DEPLOY / "alerts.yaml")], "evaluation_interval": "30m"}
    (tmp_path / "t").write_text(yaml.dump(rules | {"tests": [case]}))
    run("promtool", "test", "rules", tmp_path / "t")


@pytest.mark.integration
def test_systemd_takes_the_timer_and_its_service(tmp_path):
    units = [shutil.copy(each, tmp_path) for each in DEPLOY.glob("raft_backup.*")]
    assert len(units) == 2
    assert "raft_backup" not in run("systemd-analyze", "verify", "--man=no", *units)
