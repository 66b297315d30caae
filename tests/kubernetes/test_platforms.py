"""The chart works with the tools around it: probes, a parent chart, cert-manager and Argo CD.

Neither cert-manager nor Argo CD runs here. `issue` and `sync` do what their manuals describe.
"""

import datetime
import json
import re
import shutil

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from raft.release import VERSION
from tests.kubernetes.operators import BLOCKS, CHECKOUT, NEEDS_CLUSTER, until

pytestmark = NEEDS_CLUSTER

SLEEPER = """\
import time
from raft.machines.kv import KeyValueStore

class Sleeper(KeyValueStore):
    def apply(self, command, context):
        time.sleep(command)

    def query(self, query):
        time.sleep(query)
"""
PEM = serialization.Encoding.PEM
USAGES = {
    "server auth": ExtendedKeyUsageOID.SERVER_AUTH,
    "client auth": ExtendedKeyUsageOID.CLIENT_AUTH,
}
TEMPLATE = "helm template raft examples/deploy/chart -f values.yaml"
CHART_0_8 = "5812857b:examples/deploy/chart"


def restarts(operator):
    counts = operator.run("kubectl get pods -l app=raft -o jsonpath={..restartCount}")
    return sum(map(int, counts.split()))


def test_the_liveness_probe_allows_a_long_command_and_restarts_a_node_that_hangs(operator):
    (operator.directory / "sleeper.py").write_text(SLEEPER)
    operator.run("kubectl create configmap code --from-file=sleeper.py")
    operator.follow("certificates", "secret")
    operator.apply(
        replicas=1,
        workers={},
        backup={},
        machine="sleeper:Sleeper",
        config={"node": {"machine_path": "/code"}, "timings": {"busy_timeout": 3}},
        extraVolumes=[{"name": "code", "configMap": {"name": "code"}}],
        extraVolumeMounts=[{"name": "code", "mountPath": "/code"}],
        livenessProbe={"periodSeconds": 1, "failureThreshold": 2},
    )
    # This is longer than two probes that time out, and the grace period after them.
    operator.run("kubectl exec raft-0 -- raft write 45 -t 90")
    assert restarts(operator) == 0
    operator.attempt("kubectl exec raft-0 -- raft read 3600")
    until(lambda: restarts(operator) == 1)
    until(lambda: not operator.attempt("kubectl exec raft-0 -- raft write 0").returncode)


def issue(directory, role, id, days):
    """Return the Secret for the guide's Certificate: RSA in PKCS #1, and without a subject."""
    text = BLOCKS["cert-manager"].replace("peer/", f"{role}/").replace("node1", id)
    spec = yaml.safe_load(text)["spec"]
    signer = (directory / "orders/tls/authority.pem").read_bytes()
    authorities = (directory / "orders/tls/authorities.pem").read_bytes()
    key, now = rsa.generate_private_key(65537, 2048), datetime.datetime.now(datetime.UTC)
    names = [
        *map(x509.UniformResourceIdentifier, spec["uris"]),
        *map(x509.DNSName, spec["dnsNames"]),
    ]
    usages = [USAGES[each] for each in spec["usages"] if each in USAGES]
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([]))
        .issuer_name(x509.load_pem_x509_certificate(authorities).subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now)
        .not_valid_after(now + datetime.timedelta(days))
        .add_extension(x509.SubjectAlternativeName(names), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .sign(serialization.load_pem_private_key(signer, None), hashes.SHA256())
    )
    form = serialization.PrivateFormat.TraditionalOpenSSL
    files = {
        "tls.crt": certificate.public_bytes(PEM),
        "tls.key": key.private_bytes(PEM, form, serialization.NoEncryption()),
        "ca.crt": authorities,
    }
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "kubernetes.io/tls",
        "metadata": {"name": spec["secretName"]},
        "stringData": {name: content.decode() for name, content in files.items()},
    }


def secrets(directory, days):
    owners = [("admin", "admin"), ("writer", "writer"), *(("peer", f"node{n}") for n in (1, 2, 3))]
    return yaml.dump_all(issue(directory, *owner, days) for owner in owners)


def test_a_parent_chart_creates_and_renews_the_certificates_for_pods_with_another_user(operator):
    operator.follow("certificates")
    operator.change(tls={"secretPrefix": "raft-"})
    assert "lack tls.crt or tls.key: raft-admin, raft-node1" in operator.refusal("")
    parent = operator.directory / "parent"
    shutil.copytree(operator.directory / "examples/deploy/chart", parent / "charts/txraft")
    (parent / "templates").mkdir()
    uses = [{"name": "txraft", "version": VERSION}]
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": uses}
    values = operator.values | {
        "fullnameOverride": "raft",
        "checkValues": False,
        "serviceAccount": {"create": True},
        "commonLabels": {"team": "orders"},
        # OpenShift chooses such a user and group.
        "podSecurityContext": {"runAsUser": 1000650000, "fsGroup": 1000650000},
    }
    (parent / "Chart.yaml").write_text(yaml.dump(chart))
    (parent / "values.yaml").write_text(yaml.dump({"txraft": values}))
    (parent / "templates/secrets.yaml").write_text(secrets(operator.directory, 20))
    apply = BLOCKS["apply"].replace("raft examples/deploy/chart -f values.yaml", "shop parent")
    operator.run(f"helm uninstall raft; {apply}")
    operator.start_writer()
    uids = "kubectl get pods -l app=raft -o jsonpath={..metadata.uid}"
    before = operator.run(uids), operator.leader()["tls"]["expires_at"]

    def earliest_end():
        nodes = json.loads(operator.run(f"{BLOCKS['status']} --json"))["nodes"]
        return min(node["tls"]["expires_at"] for node in nodes)

    (parent / "templates/secrets.yaml").write_text(secrets(operator.directory, 90))
    operator.run(f"{apply} --set txraft.checkValues=true")
    until(lambda: earliest_end() > before[1] + 86400)
    assert (operator.run(uids), restarts(operator)) == (before[0], 0)
    operator.run("""kubectl exec raft-0 -- raft write '["mail"]' -t 30""")
    until(lambda: operator.read("mailed_count") == 1)
    assert "monday.backup" in operator.follow("backup")
    renamed = operator.attempt(f"{apply} --set txraft.fullnameOverride=other")
    assert "keep the name with fullnameOverride=raft" in renamed.stdout
    operator.sees_all_writes()


def optional_values():
    texts = {"team": "orders"}
    of_objects = {"labels": texts, "annotations": texts}
    of_pods = {"podLabels": texts, "podAnnotations": texts}
    volumes = {
        "extraVolumes": [{"name": "cache", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "cache", "mountPath": "/cache"}],
    }
    return {
        **of_pods,
        **volumes,
        "serviceAccount": {"create": True, "automount": True, "annotations": texts},
        "tls": {"secretPrefix": "raft-", "caSecret": "raft-node1"},
        "checkValues": False,
        "nameOverride": "shop",
        "fullnameOverride": "raft",
        "commonLabels": {"site": "a"},
        "commonAnnotations": {"site": "a"},
        "jobs": of_pods,
        "service": of_objects,
        "backup": {"storage": of_objects},
        "workers": {"mail": of_pods | volumes},
        "podSecurityContext": {"supplementalGroups": [7], "fsGroupChangePolicy": ""},
        "securityContext": {"runAsGroup": 10001},
        "startupProbe": {"enabled": False},
        "livenessProbe": {"httpGet": {"path": "/health/live", "port": 9001, "scheme": "HTTPS"}},
        "readinessProbe": {"initialDelaySeconds": 1},
    }


def live_objects(operator):
    kinds = "statefulsets,deployments,cronjobs,services,pdb,pvc,serviceaccounts"
    found = {}
    for each in json.loads(operator.run(f"kubectl get {kinds} -o json"))["items"]:
        metadata = each["metadata"]
        annotations = metadata.get("annotations", {})
        # These two differ from one revision to the next.
        for key in "deployment.kubernetes.io/revision", "txraft/bootstrap":
            annotations.pop(key, None)
        parts = metadata.get("labels"), annotations, each.get("spec")
        found[each["kind"], metadata["name"]] = parts
    return found


def test_values_that_are_removed_again_leave_nothing_behind(operator):
    operator.install(replicas=1)
    (operator.directory / "secrets.yaml").write_text(secrets(operator.directory, 20))
    (operator.directory / "optional.yaml").write_text(yaml.dump(optional_values()))
    operator.run("kubectl apply -f secrets.yaml; mkdir released")
    operator.run(f"git -C {CHECKOUT} archive {CHART_0_8} | tar x -C released")
    before, apply = live_objects(operator), BLOCKS["apply"]
    on_server = apply.replace("--server-side=false", "--server-side=true")
    for setting, removal in [
        (apply, "helm rollback raft 1 --wait --wait-for-jobs --server-side=false"),
        (on_server.replace("examples/deploy/chart", "./released"), on_server),
    ]:
        operator.run(f"{setting} -f optional.yaml")
        assert live_objects(operator) != before
        operator.run(removal)
        assert live_objects(operator) == before
        operator.run("kubectl delete pod raft-0")
        operator.sees_all_writes(1, may_have_failed=True)


def sync(operator, waits=True):
    """Apply the chart wave by wave, and replace each hook. `waits=False` ends after wave 0."""
    if operator.values["deployedWith"] == "kubectl":
        operator.run(f"{TEMPLATE} | kubectl apply -f -")
        if waits:
            until(lambda: not operator.run("kubectl get jobs -o name"))
        return
    waves = {}
    for each in filter(None, yaml.safe_load_all(operator.run(TEMPLATE))):
        annotations = each["metadata"].get("annotations", {})
        wave = int(annotations.get("argocd.argoproj.io/sync-wave", 0))
        waves.setdefault(wave, []).append((each, "argocd.argoproj.io/hook" in annotations))
    for wave, objects in sorted(waves.items()):
        hooks = [f"{it['kind']}/{it['metadata']['name']}" for it, is_hook in objects if is_hook]
        (operator.directory / "wave.yaml").write_text(yaml.dump_all(it for it, _ in objects))
        operator.run(f"kubectl delete --ignore-not-found {' '.join(hooks)}")
        operator.run("kubectl apply -f wave.yaml")
        if wave == 0 and not waits:
            return
        for job in (each for each in hooks if each.startswith("Job/")):
            operator.run(f"kubectl wait --for=condition=complete --timeout=3m {job}")


@pytest.mark.parametrize("tool", ["argocd", "kubectl"])
def test_a_sync_adds_the_members_after_a_recovery_and_never_makes_a_cluster(operator, tool):
    operator.follow("certificates", "secret")
    operator.change(deployedWith=tool, workers={}, backup={})
    sync(operator, waits=False)
    operator.awaits_bootstrap()
    if tool == "kubectl":
        # A patch would fail if the Job ended, and was deleted, just after kubectl had read it.
        again = operator.run(f"{TEMPLATE} | kubectl apply -f -")
        assert re.findall(r"job.batch/raft-members-\w+ (\w+)", again) == ["unchanged"]
    operator.follow("bootstrap")
    sync(operator)
    operator.start_writer()
    operator.stop_writer()
    operator.run("kubectl exec raft-0 -- raft transfer node1")
    operator.lose_volumes(1, 2)
    until(lambda: not operator.attempt(BLOCKS["recover"]).returncode)
    sync(operator)
    operator.start_writer()
    operator.sees_all_writes()
    if tool == "kubectl":
        early = operator.attempt(
            "kubectl exec raft-0 -- timeout 10 python /etc/raft/cluster.py grow 1 --await-shrink"
        )
        assert (early.returncode, "cluster.py shrink 1" in early.stdout) == (124, True)
        operator.run(BLOCKS["recover"].replace("recover --yes", "shrink 1"))
    operator.change(replicas=1)
    sync(operator)
    operator.run("kubectl rollout status statefulset/raft")
    operator.sees_all_writes(1)
    operator.stop_writer()
    operator.lose_volumes(0)
    sync(operator, waits=False)
    operator.awaits_bootstrap()
