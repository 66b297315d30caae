"""An operator who follows the guide to Kubernetes, with the commands of its marked blocks."""

import itertools
import json
import os
import re
import shutil
import time
from pathlib import Path

import pytest
import yaml

from tests.docs.transcripts import Directive, steps

NEEDS_CLUSTER = [
    pytest.mark.integration,
    pytest.mark.skipif("RAFT_IMAGES" not in os.environ, reason="run by `.ci/kubernetes`"),
]

ROOT = Path(__file__).parents[2]
CHECKOUT = os.environ.get("RAFT_CHECKOUT", ROOT)
SHOP = Path(__file__).with_name("shop.py")
BLOCKS = {
    step.words[0]: step.text.removeprefix("$ ").removesuffix("...\n").strip()
    for page in ("howto/kubernetes.md", "earlier-releases.md")
    for step in steps((ROOT / "docs" / page).read_text("utf-8"))
    if isinstance(step, Directive) and step.verb == "kubernetes"
}
NUMBERS = itertools.count(1)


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
        shutil.copytree(ROOT / "examples/deploy", directory / "examples/deploy", dirs_exist_ok=True)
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

    def apply_without_waiting(self):
        self.run(BLOCKS["apply"].replace(" --wait --wait-for-jobs", ""))

    def refusal(self, options):
        done = self.attempt(f"{BLOCKS['apply']} {options}")
        assert done.returncode, done.stdout
        return done.stdout

    def install(self, **values):
        self.follow("certificates", "secret")
        self.apply(**values)
        self.start_writer()

    def lose_volumes(self, *numbers):
        names = " ".join(f"pvc/data-raft-{n} pod/raft-{n}" for n in numbers)

        def uids():
            listed = f"kubectl get {names} --ignore-not-found -o jsonpath={{..metadata.uid}}"
            return set(re.findall(r"[0-9a-f-]{36}", self.run(listed)))

        former = uids()
        assert former
        # kubectl 1.34 can wait for ever for the object that replaces one (Kubernetes issue 135562).
        self.run(f"kubectl delete {names} --wait=false")
        until(lambda: former.isdisjoint(uids()), 300)

    def awaits_bootstrap(self):
        until(lambda: "No pod has data" in self.attempt("kubectl logs -l app=raft-members").stdout)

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
