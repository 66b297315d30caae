"""The chart renders what the nodes accept, and refuses wrong values by their names."""

import json
import os
import re
import shlex
import shutil

import attrs
import pytest
import yaml

from raft import config
from raft.ops.http_pages import ROUTES
from raft.release import VERSION
from tests.kubernetes.manifests import CHART, DEPLOY, REQUIRED, helm, plain_manifests, render

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not (shutil.which("helm") or os.environ.get("RAFT_NEEDS_HELM")), reason="needs Helm"
    ),
]

EVERYTHING = "--set=backup.schedule=@daily,workers.mail.worker=shop:worker,pod.nodeSelector.a=b"


def objects(*options):
    found = filter(None, yaml.safe_load_all(render(*options)))
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in found}


def pods(*options):
    specs = {name: each.get("spec", {}) for name, each in objects(*options).items()}
    specs |= {name: it["jobTemplate"]["spec"] for name, it in specs.items() if "jobTemplate" in it}
    return {name: spec["template"] for name, spec in specs.items() if "template" in spec}


def test_the_chart_passes_lint_and_has_the_version_of_the_package():
    done = helm("lint", "--strict", CHART, REQUIRED, EVERYTHING)
    assert done.returncode == 0, done.stdout
    described = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert described["version"] == described["appVersion"] == VERSION


def test_the_plain_manifests_are_generated_from_the_chart():
    for name, text in plain_manifests().items():
        assert (DEPLOY / name).read_text() == text, "run python -m tests.kubernetes.manifests"


@pytest.mark.parametrize(
    "value",
    [
        "image=",
        "cluster=two words",
        "machine=shop.Shop",
        "replicas=4",
        "replica=3",
        "storage.size=10GB",
        "resources.limits.memory=512m",
        "priorities.node1=101",
        "priorities.raft-0=1",
        "config.members=x",
        "config.node.data_directory=/tmp",
        "config.timings.heartbeat=60ms",
        "config.limits.quota=1",
        "backup.keep=0",
        "backup.schedule=daily",
        "workers.mail.worker=mailer",
    ],
)
def test_a_wrong_value_is_refused_with_its_name(value):
    done = helm("template", "raft", CHART, REQUIRED, f"--set={value}")
    assert done.returncode == 1
    assert re.search(rf"\b{value.partition('=')[0].rpartition('.')[2]}\b", done.stderr)


def test_the_schema_admits_each_key_of_a_node_that_the_chart_does_not_set():
    tables = json.loads((CHART / "values.schema.json").read_text())["properties"]["config"]
    refused = {
        key.name
        for name, table in tables["properties"].items()
        for key in attrs.fields(getattr(config, f"{name.title()}Table"))
        if key.name not in table.get("properties", ())
        and not any(re.search(pattern, key.name) for pattern in table["patternProperties"])
    }
    of_tls = {"certificate", "key", "authorities"}
    assert refused == {"id", "cluster", "data_directory", "machine", "priority", *of_tls}


def test_further_keys_reach_the_node_with_their_types(tmp_path):
    command = ["sh", "-c", 'echo "it\'s" \\ <é> && true']
    given = {
        "limits": {"quota_bytes": 3_000_000_000},
        "listen": {"http_hosts": ["raft.example.com"]},
        "encryption": {"key_command": command, "encrypt": False},
    }
    (tmp_path / "values.yaml").write_text(yaml.dump({"config": given}))
    options = f"--values={tmp_path}/values.yaml", "--set=config.timings.heartbeat=0.05", EVERYTHING
    text = objects(*options)["ConfigMap/raft"]["data"]["node.toml"]
    node = config.parse_config(re.sub("@[A-Z]+@", "x", text), "node.toml")
    assert (node.limits.quota_bytes, node.timings.heartbeat) == (3_000_000_000, 0.05)
    assert {"raft.example.com", "raft.x.svc"} < set(node.listen.http_hosts)
    assert (list(node.encryption.key_command), node.encryption.encrypt) == (command, False)
    variables = pods(*options)["CronJob/raft-backup"]["spec"]["containers"][0]["env"]
    assert command in [shlex.split(each["value"]) for each in variables]


def test_all_pods_are_restricted_and_only_nodes_are_behind_the_service():
    found = pods(EVERYTHING)
    assert len(found) == 8
    for name, pod in found.items():
        (container,) = pod["spec"]["containers"]
        context = pod["spec"]["securityContext"] | container["securityContext"]
        assert context["seccompProfile"] == {"type": "RuntimeDefault"}
        assert (context["runAsNonRoot"], context["allowPrivilegeEscalation"]) == (True, False)
        assert context["capabilities"] == {"drop": ["ALL"]}
        assert pod["spec"]["nodeSelector"] == {"a": "b"}
        is_selected = pod.get("metadata", {}).get("labels") == {"app": "raft"}
        assert is_selected == (name == "StatefulSet/raft")


def test_a_node_is_probed_at_real_routes_and_reserves_all_of_its_memory():
    (container,) = pods()["StatefulSet/raft"]["spec"]["containers"]
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        assert container[probe]["httpGet"]["path"] in ROUTES
    resources = container["resources"]
    assert "memory" in resources["limits"].keys() - resources["requests"].keys()


def test_a_key_whose_entries_are_commented_out_counts_as_empty(tmp_path):
    (tmp_path / "values.yaml").write_text("priorities:\nenv:\npod:\nconfig:\nbackup:\nworkers:\n")
    assert objects(f"--values={tmp_path}/values.yaml") == objects()


@pytest.mark.parametrize(
    ("value", "restarts"),
    [("replicas=5", False), ("priorities.node1=0", True), ("config.node.forward=true", True)],
)
def test_only_a_change_of_their_settings_restarts_the_nodes(value, restarts):
    assert (pods(f"--set={value}")["StatefulSet/raft"] != pods()["StatefulSet/raft"]) == restarts
