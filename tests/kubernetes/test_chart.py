"""The chart renders what the nodes accept, and refuses wrong values by their names."""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import time

import attrs
import pytest
import yaml

from raft.config import tables as config_tables
from raft.config.parsing import parse_config
from raft.node.health.busy_file import VARIABLE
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
        "deployedWith=argo",
        "podLabels.app=shop",
        "commonLabels.app=shop",
        "podAnnotations.scrape=true",
        "readinessProbe.enabled=false",
        "fullnameOverride=1st",
        "tls.caSecret=bundle",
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
        for key in attrs.fields(getattr(config_tables, f"{name.title()}Table"))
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
    node = parse_config(re.sub("@[A-Z]+@", "x", text), "node.toml")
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
        is_selected = pod["metadata"]["labels"]["app"] == "raft"
        assert is_selected == (name == "StatefulSet/raft")


def test_a_node_is_probed_at_real_routes_and_reserves_all_of_its_memory():
    (container,) = pods()["StatefulSet/raft"]["spec"]["containers"]
    assert container["readinessProbe"]["httpGet"]["path"] in ROUTES
    for probe in ("startupProbe", "livenessProbe"):
        assert re.search(r'"(/[a-z/]+)"', container[probe]["exec"]["command"][-1])[1] in ROUTES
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


def test_all_objects_and_pods_have_the_standard_and_the_common_labels():
    options = (
        EVERYTHING,
        "--set=commonLabels.team=a,commonAnnotations.b=c,serviceAccount.create=true",
    )
    found = objects(*options)
    nightly = found["CronJob/raft-backup"]["spec"]["jobTemplate"]
    for each in *found.values(), *pods(*options).values(), nightly:
        labels = each["metadata"]["labels"]
        for key in "name", "instance", "component", "version", "managed-by":
            assert labels[f"app.kubernetes.io/{key}"]
        assert (labels["team"], each["metadata"]["annotations"]["b"]) == ("a", "c")


def test_nothing_changes_that_kubernetes_cannot_change_in_a_running_release():
    found = objects(EVERYTHING, "--set=commonLabels.team=a,podLabels.b=c")
    for name, each in found.items():
        if selector := each.get("spec", {}).get("selector"):
            assert selector.get("matchLabels", selector) == {"app": name.partition("/")[2]}
    nodes = found["StatefulSet/raft"]
    assert nodes["spec"]["volumeClaimTemplates"][0]["metadata"] == {"name": "data"}
    assert nodes["metadata"]["annotations"]["checksum/storage"] == "1477712110"


def test_each_kind_of_pod_has_its_own_labels_and_annotations():
    options = [
        f"--set={prefix}pod{kind}.of={value}"
        for prefix, value in {"": "node", "jobs.": "job", "workers.mail.": "worker"}.items()
        for kind in ("Labels", "Annotations")
    ]
    for name, pod in pods(EVERYTHING, *options).items():
        expected = {"StatefulSet/raft": "node", "Deployment/raft-worker-mail": "worker"}
        metadata = pod["metadata"]
        assert (
            metadata["labels"]["of"] == metadata["annotations"]["of"] == expected.get(name, "job")
        )
    service = objects("--set=service.labels.scrape=me,service.annotations.a=b")["Service/raft"]
    assert service["metadata"]["labels"]["scrape"] == "me"
    assert service["metadata"]["annotations"] == {"a": "b"}


@pytest.mark.parametrize("no", ["null", ""])
def test_security_contexts_can_be_changed_or_left_out(no):
    changed = f"podSecurityContext.fsGroup={no},securityContext.readOnlyRootFilesystem=false"
    for pod in pods(EVERYTHING, f"--set={changed},podSecurityContext.runAsUser=7").values():
        context = pod["spec"]["securityContext"] | pod["spec"]["containers"][0]["securityContext"]
        assert "fsGroup" not in context
        assert (context["runAsUser"], context["runAsNonRoot"]) == (7, True)
        assert context["readOnlyRootFilesystem"] is False
    neither = "--set=podSecurityContext.enabled=false,securityContext.enabled=false"
    assert "securityContext" not in render(EVERYTHING, neither)


def node_container(*options):
    return pods(*options)["StatefulSet/raft"]["spec"]["containers"][0]


def test_probes_can_be_changed_or_left_out():
    changed = (
        "startupProbe.enabled=false,livenessProbe.tcpSocket.port=1,readinessProbe.periodSeconds=9"
    )
    container = node_container(f"--set={changed}")
    assert "startupProbe" not in container
    assert container["livenessProbe"].keys() & {"exec", "tcpSocket"} == {"tcpSocket"}
    assert container["readinessProbe"] == node_container()["readinessProbe"] | {"periodSeconds": 9}


def test_the_probes_wait_longer_than_the_busy_timeout():
    container = node_container("--set=config.timings.busy_timeout=1_000")
    for probe in container["startupProbe"], container["livenessProbe"]:
        assert probe["periodSeconds"] * probe["failureThreshold"] > 1000


@pytest.mark.parametrize(("age", "passes"), [(0, True), (11, False), (None, False)])
def test_a_silent_node_is_live_while_it_touches_its_file(tmp_path, age, passes):
    _, *words, script = node_container()["livenessProbe"]["exec"]["command"]
    if age is not None:
        (tmp_path / "busy").touch()
        os.utime(tmp_path / "busy", (time.time() - age,) * 2)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        script = script.replace('"localhost", 9001', f'"127.0.0.1", {closed.getsockname()[1]}')
        done = subprocess.run(
            [sys.executable, *words, script],
            env={VARIABLE: tmp_path / "busy"},
            capture_output=True,
            text=True,
        )
    assert (done.returncode, done.stderr[:24]) == (
        (0, "") if passes else (1, "The node does not answer")
    )


@pytest.mark.parametrize(
    ("given", "of_pods", "of_hooks"),
    [("name=own", "own", "own"), ("create=true", "raft", "raft-hooks")],
)
def test_each_pod_has_an_account_that_exists_when_it_starts(given, of_pods, of_hooks):
    option = f"--set=serviceAccount.{given}"
    found = objects(EVERYTHING, option)
    for pod in pods(EVERYTHING, option).values():
        is_hook = pod["metadata"]["labels"]["app"] == "raft-hooks"
        assert (account := pod["spec"]["serviceAccountName"]) == (of_hooks if is_hook else of_pods)
        assert (f"ServiceAccount/{account}" in found) == (given == "create=true")


@pytest.mark.parametrize("given", ["create=false", "create=true", "name=own", "name=null"])
def test_each_pod_sets_the_deprecated_key_from_which_kubernetes_would_restore_an_account(given):
    for name, pod in pods(EVERYTHING, f"--set=serviceAccount.{given}").items():
        unnamed = None if pod["metadata"]["labels"]["app"] in ("raft-hooks", "raft-members") else ""
        account = pod["spec"].get("serviceAccountName", unnamed)
        assert pod["spec"].get("serviceAccount") == account, name
        # An empty name would remove an account that was set with kubectl.
        assert pod["spec"].get("serviceAccountName") != "", name


@pytest.mark.parametrize("checks", ["true", "false"])
def test_no_early_hook_needs_what_a_parent_chart_creates(checks):
    variables = "env[0].name=A,env[0].valueFrom.secretKeyRef.name=a,env[1].name=B,env[1].value=b"
    found = pods(f"--set=checkValues={checks},serviceAccount.name=own,{variables}")
    for name, pod in found.items():
        waits = name != "Job/raft-shrink" or checks == "true"
        given = {each["name"] for each in pod["spec"]["containers"][0]["env"]}
        assert ("serviceAccountName" in pod["spec"], "A" in given) == (waits, waits), name
        assert "B" in given
    assert "Job/raft-shrink" in found


def test_a_worker_gets_neither_the_volumes_nor_the_keys_of_the_nodes():
    volume = (
        "extraVolumes[0].name=keys,extraVolumeMounts[0].name=keys,extraVolumeMounts[0].mountPath=/k"
    )
    found = pods(EVERYTHING, f"--set=tls.secretPrefix=raft-,{volume}")
    assert {name for name, pod in found.items() if {"name": "keys"} in pod["spec"]["volumes"]} == {
        *("StatefulSet/raft", "Job/raft-check", "Deployment/raft-backups", "CronJob/raft-backup")
    }
    sources = found["Deployment/raft-worker-mail"]["spec"]["volumes"][0]["projected"]["sources"]
    keys = {
        each["secret"]["name"]: [it["key"] for it in each["secret"]["items"]] for each in sources
    }
    assert keys == {"raft-admin": ["ca.crt"], "raft-writer": ["tls.crt", "tls.key"]}


def test_a_parent_chart_can_have_two_clusters_and_turn_one_off(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts/txraft")
    uses = [
        {"name": "txraft", "version": VERSION, "alias": alias, "condition": f"{alias}.enabled"}
        for alias in "abc"
    ]
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": uses}
    common = {"cluster": "orders", "image": "shop:1", "backup": {"schedule": "@daily"}}
    values = {
        "a": common | {"nameOverride": "a", "enabled": True},
        "b": common | {"fullnameOverride": "locks"},
        "c": {"enabled": False},
    }
    (tmp_path / "Chart.yaml").write_text(yaml.dump(parent))
    (tmp_path / "values.yaml").write_text(yaml.dump(values))
    done = helm("template", "release", tmp_path)
    found = list(filter(None, yaml.safe_load_all(done.stdout)))
    names = {(each["kind"], each["metadata"]["name"]) for each in found}
    assert len(names) == len(found) > 0, done.stderr
    assert not re.findall(r"(?m)^(?!.*/instance: ).*\brelease-(?!a\b).*", done.stdout)
    assert {name for kind, name in names if kind == "StatefulSet"} == {"release-a", "locks"}


@pytest.mark.parametrize("tool", ["argocd", "kubectl"])
def test_a_tool_that_sees_only_installs_makes_no_cluster_and_repeats_the_job(tool):
    found = objects(f"--set=deployedWith={tool}")
    annotations = {name: each["metadata"].get("annotations", {}) for name, each in found.items()}
    assert not any("helm.sh/hook" in each for each in annotations.values())
    (name,) = (name for name in found if name.startswith("Job/raft-members"))
    job = found[name]["spec"]
    words = ["grow", "3", "--await-shrink"] if tool == "kubectl" else ["grow", "3"]
    assert job["template"]["spec"]["containers"][0]["args"] == words
    is_hook = annotations[name].get("argocd.argoproj.io/hook") == "Sync"
    assert (is_hook, job["ttlSecondsAfterFinished"] == 0) == (tool == "argocd", tool == "kubectl")


def test_a_tool_that_cannot_see_the_cluster_makes_none_with_the_default_values():
    (job,) = (each for name, each in objects().items() if name.startswith("Job/raft-members"))
    assert job["spec"]["template"]["spec"]["containers"][0]["args"] == ["grow", "3"]


def test_argo_cd_keeps_the_backups_and_runs_the_hooks_around_the_common_wave():
    wave = "argocd.argoproj.io/sync-wave"
    common = f"--set-json=commonAnnotations={json.dumps({wave: '5'})}"
    found = objects(EVERYTHING, "--set=deployedWith=argocd", common)
    annotations = {name: each["metadata"]["annotations"] for name, each in found.items()}
    order = "Job/raft-shrink", "StatefulSet/raft", "Job/raft-members", "Job/raft-verify"
    assert [annotations[name][wave] for name in order] == ["3", "5", "5", "6"]
    options = annotations["PersistentVolumeClaim/raft-backups"]["argocd.argoproj.io/sync-options"]
    assert options == "Prune=false,Delete=false"
