"""Renders the chart. `python -m tests.kubernetes.manifests` writes the plain manifests from it."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from raft.release import VERSION

DEPLOY = Path(__file__).parents[2] / "examples" / "deploy"
CHART = DEPLOY / "chart"
REQUIRED = f"--set=cluster=orders,image=registry.example/txraft:{VERSION}"
HEAD = """\
# Generated from the Helm chart, for any namespace. Put your image into each `image` of your copy,
# and make the Secret raft-tls as docs/howto/kubernetes.md shows.
"""
RESIZING = """\
#
# No apply makes a cluster, so that none replaces lost data with an empty one. When the first pods
# run, do that once:
#     kubectl exec raft-0 -- python /etc/raft/cluster.py grow 3 --bootstrap
#
# To resize, change both `replicas` and the number after "grow". Before you lower them to N, run:
#     kubectl exec raft-0 -- python /etc/raft/cluster.py shrink N
"""


def helm(*words: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["helm", *map(str, words)], capture_output=True, text=True, timeout=120)


def render(*options: str) -> str:
    done = helm("template", "raft", CHART, REQUIRED, *options)
    assert done.returncode == 0, done.stderr
    return done.stdout


def _template(name: str) -> str:
    text = render("--set=backup.schedule=0 3 * * *", f"--show-only=templates/{name}.yaml")
    # Only Helm updates and reads these labels and annotations.
    text = re.sub(r"(?m)^ *annotations:\n( *(checksum|txraft)/.*\n)+", "", text)
    text = re.sub(r"(?m)^ *(helm.sh/chart|app.kubernetes.io/(managed-by|version)):.*\n", "", text)
    # Versions of Helm differ in their empty lines.
    text = re.sub(r"(?m)^# Source: .*\n| +$", "", text)
    return re.sub(r"\n+(---\n|\Z)", r"\n\1", text)


def plain_manifests() -> dict[str, str]:
    # A Job cannot be changed, so it must be gone before the next `kubectl apply`.
    job = _template("members").replace("AfterFinished: 86400", "AfterFinished: 0")
    job = re.sub(r"raft-members-\w+", "raft-members", job)
    return {
        "kubernetes.yaml": HEAD + RESIZING + _template("nodes") + job,
        "kubernetes_backup.yaml": HEAD + _template("backup"),
    }


if __name__ == "__main__":
    for name, text in plain_manifests().items():
        (DEPLOY / name).write_text(text)
