"""The steps of the guide to Kubernetes work under a real control plane, and lose no write.

The commands come from the blocks that the manual marks as `kubernetes`. `.ci/kubernetes` runs this.
"""

import itertools
import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest
import yaml

from raft.release import VERSION
from tests.integration.releases import COMMIT_0_6
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.images import Images
from tests.transcripts import Directive, steps

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif("RAFT_IMAGES" not in os.environ, reason="run by `.ci/kubernetes`"),
]

ROOT = Path(__file__).parents[2]
CHECKOUT = os.environ.get("RAFT_CHECKOUT", ROOT)
SHOP = Path(__file__).with_name("shop.py")
BLOCKS = {
    step.words[0]: step.text.removeprefix("$ ").removesuffix("...\n").strip()
    for page in ("howto/kubernetes.md", "earlier-releases/index.md")
    for step in steps((ROOT / "docs" / page).read_text("utf-8"))
    if isinstance(step, Directive) and step.verb == "kubernetes"
}
MIGRATED = """\
class Shop(Durable, version=2):
    @migration(2)
    def prices(self) -> None:
        convert_rows(self.orders, lambda row: {"price": Decimal(row["price"] + %r)})
"""
NUMBERS = itertools.count(1)


def second_release(suffix):
    imports = "from decimal import Decimal\nfrom raft.objects import convert_rows, migration\n"
    text = SHOP.read_text().replace("price: str", "price: Decimal")
    return imports + text.replace("class Shop(Durable):", MIGRATED % suffix)


@pytest.fixture(scope="module")
def former_checkout(tmp_path_factory):
    directory = tmp_path_factory.mktemp("former")
    archive = subprocess.check_output(["git", "-C", CHECKOUT, "archive", COMMIT_0_6])
    subprocess.run(["tar", "x", "-C", directory], input=archive, check=True)
    return directory


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, former_checkout):
    images = Images(os.environ["RAFT_IMAGES"])
    for version, checkout in ("former", former_checkout), (VERSION, CHECKOUT):
        images.build(
            f"registry.example/txraft:{version}", checkout, "examples/deploy/Containerfile"
        )
    for tag, version, text in [
        ("former", "former", SHOP.read_text()),
        ("1", VERSION, SHOP.read_text()),
        ("2", VERSION, second_release("")),
        ("bad", VERSION, second_release(" euros")),
    ]:
        package = tmp_path_factory.mktemp("shop")
        (package / "shop.py").write_text(text)
        (package / "pyproject.toml").write_text('[project]\nname = "shop"\nversion = "1"\n')
        (package / "Containerfile").write_text(BLOCKS["containerfile"].replace(VERSION, version))
        images.build(f"registry.example/shop:{tag}", package, "Containerfile")
    with Cluster(tmp_path_factory.mktemp("cluster"), images) as running:
        yield running


def until(condition, seconds=120):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(1)
    return result


class Operator:
    """Follows the guide in a namespace of its own, beside an application that writes."""

    def __init__(self, cluster, directory):
        self.cluster, self.directory = cluster, directory
        self.namespace, self.writer = f"orders{next(NUMBERS)}", None
        self.values = yaml.safe_load(BLOCKS["values"])
        # All pods and the control plane share one host.
        self.change(config={"timings": {"election_timeout": 1}})
        self.written = directory / f"{self.namespace}.written"
        self.written.touch()
        self.run(f"kubectl create namespace {self.namespace}")
        label = "pod-security.kubernetes.io/enforce=restricted"
        self.run(f"kubectl label namespace {self.namespace} {label}")

    def attempt(self, script):
        script = script.replace(".orders.svc", f".{self.namespace}.svc")
        return self.cluster.run(script, self.namespace, self.directory)

    def run(self, script):
        done = self.attempt(script)
        if done.returncode:
            look = f"kubectl get pods; kubectl logs -l app=raft-members; {BLOCKS['status']}"
            pytest.fail(f"$ {script}\n{done.stdout}\n{self.attempt(look).stdout}")
        return done.stdout

    def follow(self, *names):
        return "".join(self.run(BLOCKS[name]) for name in names)

    def change(self, **values):
        self.values |= values
        (self.directory / "values.yaml").write_text(yaml.dump(self.values))

    def apply(self, **values):
        self.change(**values)
        self.follow("apply")

    def refusal(self, options):
        done = self.attempt(f"{BLOCKS['apply']} {options}")
        assert done.returncode, done.stdout
        return done.stdout

    def install(self, **values):
        self.follow("certificates", "secret")
        self.apply(**values)
        self.start_writer()

    def lose_volumes(self, *numbers):
        self.run("kubectl delete" + "".join(f" pvc/data-raft-{n} pod/raft-{n}" for n in numbers))

    def leader(self):
        nodes = json.loads(self.run(f"{BLOCKS['status']} --json"))["nodes"]
        return next(node for node in nodes if node.get("role") == "leader")

    def tags(self):
        images = self.run("kubectl get pods -l app=raft -o jsonpath={..spec.containers[0].image}")
        return re.findall(r":(\w+)", images)

    def read(self, name):
        return json.loads(self.run(f"""kubectl exec raft-0 -- raft read '["{name}"]' -t 30"""))

    def start_writer(self):
        addresses = " ".join(f"raft-{n}.raft.{self.namespace}.svc:8001" for n in range(3))
        script = f"exec python -P {SHOP} {next(NUMBERS) * 100_000} {addresses} >> {self.written}"
        self.writer = self.cluster.start(script, self.namespace, self.directory)
        self.sees_a_write()

    def stop_writer(self):
        if self.writer:
            self.writer.terminate()
            self.writer.communicate(timeout=30)
            self.writer = None

    def acknowledged(self):
        return {int(each) for each in re.findall(r"(?m)^(\d+)\n", self.written.read_text())}

    def sees_a_write(self):
        before = self.acknowledged()
        until(lambda: self.acknowledged() != before)

    def sees_all_writes(self, voters=3, may_have_failed=False):
        self.sees_a_write()
        assert self.acknowledged() <= set(self.read("numbers"))
        assert may_have_failed or not re.findall("failed.*", self.written.read_text())
        assert [row["role"] for row in self.leader()["members"]] == ["voter"] * voters
        until(lambda: self.leader()["voters_up"] == voters)

    def close(self):
        self.stop_writer()
        self.run(f"kubectl delete namespace {self.namespace} --wait=false")


@pytest.fixture
def operator(cluster, tmp_path):
    shutil.copytree(ROOT / "examples/deploy", tmp_path / "examples/deploy")
    made = Operator(cluster, tmp_path)
    yield made
    made.close()
    print(f"acknowledged writes: {len(made.acknowledged())}")


def test_wrong_values_are_refused_before_any_pod_starts(operator):
    assert "the Secret is missing" in operator.refusal("")
    operator.follow("certificates", "secret")
    for value, message in {
        "cluster=order": "the certificates are for orders",
        "machine=shop:Shopp": "node.machine",
        "replicas=7": "lacks node6.pem, node7.pem",
        "config.timings.heartbeat=5": "timings.election_timeout",
        "config.node.upgrades=manual": "config.node.upgrades",
    }.items():
        assert message in operator.refusal(f"--set {value}")
    operator.apply(priorities={"node3": 100})
    until(lambda: operator.leader()["id"] == "node3")
    operator.run("""kubectl exec raft-0 -- raft write '["mail"]' -t 30""")
    until(lambda: operator.read("mailed_count") == 1)


def test_a_bad_migration_stops_at_one_pod_and_a_good_one_takes_effect(operator):
    operator.install()
    bad = "--set image=registry.example/shop:bad"
    assert "add nodes only while" in operator.refusal(f"{bad} --set replicas=5")
    operator.refusal(f"{bad} --timeout 40s")
    assert "rehears" in operator.follow("status")
    assert operator.tags() == ["1", "1", "bad"]
    operator.sees_all_writes()
    # A deleted pod comes back with the new image, which must not let the rollout go on.
    for pod in "raft-0", "raft-2":
        operator.run(f"kubectl delete pod {pod}")
        operator.refusal(f"{bad} --timeout 30s")
    assert operator.tags() == ["bad", "1", "bad"]
    operator.sees_all_writes()
    operator.follow("apply")
    assert operator.tags() == ["1"] * 3
    operator.sees_all_writes()
    operator.apply(image="registry.example/shop:2")
    assert operator.leader()["class_version"] == 2
    operator.sees_all_writes()


def test_a_single_pod_reports_a_bad_migration_and_encrypts_its_files(operator):
    operator.install(replicas=1, workers={})
    assert "the migration failed" in operator.refusal("--set image=registry.example/shop:bad")
    assert "storage: Kubernetes cannot" in operator.refusal("--set storage.size=20Gi")
    operator.run("raft keys new keys; " + BLOCKS["renew"].replace("$(", "--from-file=keys $("))
    operator.follow("renew")
    operator.run("kubectl scale statefulset raft --replicas=0")
    encryption = {"key_file": "/etc/raft-tls/keys"}
    operator.apply(image="registry.example/shop:2", config={"encryption": encryption})
    operator.run(BLOCKS["recover"].replace("recover --yes", "offline keys rewrite -c node.toml"))
    until(lambda: "Rewrote" in operator.attempt("kubectl logs raft-0").stdout)
    operator.sees_all_writes(1, may_have_failed=True)


def test_a_cluster_grows_and_shrinks_even_after_a_failure(operator):
    operator.install()
    operator.run("kubectl create quota claims --hard=persistentvolumeclaims=5")
    operator.refusal("--set replicas=5 --timeout 30s")
    until(lambda: operator.leader()["voters"] == 4)
    operator.sees_all_writes(4)
    operator.run("kubectl delete quota claims")
    operator.apply(replicas=5)
    operator.sees_all_writes(5)
    operator.run("kubectl exec raft-0 -- raft transfer node5")
    operator.apply(replicas=3)
    operator.sees_all_writes(3)
    # The two pods come back with the volumes of removed members.
    operator.apply(replicas=5)
    operator.sees_all_writes(5)
    operator.run("helm rollback raft --wait")
    operator.sees_all_writes(3)


def test_a_pod_with_a_new_volume_votes_only_after_the_command_of_the_status(operator):
    operator.install()
    operator.follow("new-volume")
    command = BLOCKS["rejoin"].partition("-- ")[2].replace("orders", operator.namespace)
    until(lambda: command in operator.attempt("kubectl exec raft-1 -- raft status").stdout)
    assert operator.leader()["voters_up"] == 2
    assert "raft-1 cannot vote" in operator.refusal("--set image=registry.example/shop:2")
    operator.follow("rejoin")
    operator.sees_all_writes()


def test_a_lost_majority_is_recovered(operator):
    operator.install()
    assert "nothing to recover" in operator.attempt(BLOCKS["recover"]).stdout
    # A recovery keeps only what the survivor has, so the writer pauses until that is all.
    operator.stop_writer()
    operator.run("kubectl exec raft-0 -- raft transfer node1")
    operator.lose_volumes(1, 2)
    until(lambda: not operator.attempt(BLOCKS["recover"]).returncode)
    operator.follow("apply")
    operator.start_writer()
    operator.sees_all_writes()


def test_volumes_outlive_the_release_and_a_backup_outlives_the_volumes(operator):
    operator.install()
    id = operator.leader()["cluster_id"]
    operator.run("helm uninstall raft --wait; kubectl wait --for=delete pods -l app=raft")
    operator.follow("apply")
    operator.sees_all_writes(may_have_failed=True)
    assert operator.leader()["cluster_id"] == id
    operator.stop_writer()
    operator.run("kubectl create job nightly --from=cronjob/raft-backup")
    operator.run("kubectl wait --for=condition=complete job/nightly --timeout=2m")
    assert re.search(r"\dZ\.backup\nlost.found\nmonday\.backup", operator.follow("backup"))
    operator.lose_volumes(0, 1, 2)
    operator.refusal("--timeout 20s")
    until(lambda: "No pod has data" in operator.attempt("kubectl logs -l app=raft-members").stdout)
    operator.run("helm uninstall raft --wait")
    operator.follow("apply", "restore")
    operator.start_writer()
    operator.sees_all_writes(may_have_failed=True)
    assert operator.leader()["cluster_id"] != id


def manifest_of(checkout, tag):
    directory = Path(checkout, "examples/deploy")
    text = "\n---\n".join(path.read_text() for path in directory.glob("kubernetes*.yaml"))
    text = re.sub(r"txraft:[\d.]+", f"shop:{tag}", text).replace('    machine = "kv"\n', "")
    return text.replace("    [node]\n", '    [node]\n    machine = "shop:Shop"\n')


def apply_manifest(operator, text):
    (operator.directory / "plain.yaml").write_text(text)
    operator.run("kubectl apply -f plain.yaml; kubectl rollout status statefulset/raft")


def test_two_namespaces_have_different_ids_even_with_the_plain_manifest(operator, request):
    staging = Operator(operator.cluster, operator.directory)
    request.addfinalizer(staging.close)
    operator.follow("certificates")
    for each in operator, staging:
        each.follow("secret")
        apply_manifest(each, manifest_of(ROOT, "1"))
    assert operator.leader()["cluster_id"] != staging.leader()["cluster_id"]


def test_the_chart_takes_over_a_cluster_of_the_former_manifest(operator, former_checkout):
    operator.follow("certificates")
    files = "--from-file=orders/tls/{node1,node2,node3,authorities}.pem"
    operator.run(f"kubectl create secret generic raft-tls {files}")
    apply_manifest(operator, manifest_of(former_checkout, "former"))
    operator.start_writer()

    def identity():
        leader = operator.leader()
        keys = "peer_address", "client_address", "incarnation"
        return leader["cluster_id"], [row[key] for row in leader["members"] for key in keys]

    before = identity()
    operator.follow("renew", "take-over")
    assert (identity(), operator.leader()["upgrades"]) == (before, "automatic")
    operator.sees_all_writes()
    operator.apply(replicas=5)
    operator.sees_all_writes(5)
