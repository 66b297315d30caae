"""The Raft part needs no add-on, and a node with a class imports its add-on early enough."""

from __future__ import annotations

import json
import os
import pwd
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import pytest_twisted

import raft
from raft.config.node_files import HTTP_ABOVE_PEERS
from raft.testing.processes import NodeProcess, ProcessCluster
from tests.integration.conftest import MakeCluster
from tests.tiers import ci_and_deep

pytestmark = [pytest.mark.integration, pytest.mark.no_fork]

ADD_ONS = "objects", "coordination", "sqlite", "tools"
TESTS = Path(__file__).parents[1]
INVENTORIES = (
    "tests/compat/test_offered.py",
    "tests/ops/test_deploy.py::test_every_metric_that_a_file_names_exists",
    "tests/ops/test_problems.py::test_the_manual_has_a_remedy_for_each_problem",
    "tests/repository",
)
"""These tests compare lists of the whole product, so they miss the add-ons."""
TALLY = """
import importlib.util
from zope.interface import implementer
from raft import IStateMachine

@implementer(IStateMachine)
class Tally:
    total = 0

    def apply(self, command, context):
        self.total += command
        return self.total

    def query(self, query):
        return [self.total, importlib.util.find_spec("raft.objects") is not None]

    def snapshot(self):
        return [str(self.total).encode()]

    def restore(self, chunks):
        self.total = int(b"".join(chunks))
"""
VISITS = """
from raft.objects import Durable, command

class Visits(Durable):
    count: int = 0

    @command
    def visit(self) -> int:
        self.count += 1
        return self.count
"""


def copy_package(directory: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Let the nodes import a copy of the package in `directory`, and return that copy."""
    shutil.copytree(Path(raft.__file__).parent, directory / "raft")
    monkeypatch.setenv("PYTHONPATH", str(directory))
    return directory / "raft"


def fetch(node: NodeProcess, path: str, body: object = None) -> bytes:
    url = f"http://{node.place.host}:{node.place.port + HTTP_ABOVE_PEERS}{path}"
    content = None if body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/json", "Accept": "text/html, */*"}
    request = urllib.request.Request(url, content, headers)
    with urllib.request.urlopen(request, timeout=30) as response:
        return response.read()


def call(node: NodeProcess, path: str, body: object) -> object:
    return json.loads(fetch(node, f"{path}?timeout=20", body))["result"]


def delete(package: Path, add_ons: tuple[str, ...]) -> None:
    for each in add_ons:
        shutil.rmtree(package / each)


@pytest.mark.deep
def test_the_quick_tests_of_the_raft_part_pass_without_the_add_ons(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    delete(copy_package(tmp_path, monkeypatch), ADD_ONS)
    for name in ("tests", "docs", "examples", "benchmarks"):
        shutil.copytree(TESTS.parent / name, tmp_path / name)
    for each in (*TESTS.parent.glob("*.md"), TESTS.parent / "pyproject.toml"):
        shutil.copy(each, tmp_path)
    delete(tmp_path / "tests", ADD_ONS)
    command = [sys.executable, "-m", "pytest", "-q", "-m", "quick", "-p", "tests.without_add_ons"]
    command += ["-n", "2", "--tb=short", *(f"--deselect={each}" for each in INVENTORIES)]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert run.returncode == 0, run.stdout[-20_000:] + run.stderr
    # If the Raft part needed an add-on, most tests would be skipped.
    assert int(re.findall(r"(\d+) passed", run.stdout)[-1]) > 4000


@pytest.mark.parametrize(
    "add_ons",
    # `Durable` is built on coordination.
    ci_and_deep([ADD_ONS, ("objects",), ("objects", "coordination"), ("sqlite",), ("tools",)], 1),
    ids="+".join,
)
@pytest_twisted.ensureDeferred
async def test_nodes_fail_over_without_the_add_ons(
    make_cluster: MakeCluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    add_ons: tuple[str, ...],
) -> None:
    delete(copy_package(tmp_path / "code", monkeypatch), add_ons)
    (tmp_path / "code" / "tally.py").write_text(TALLY)
    cluster = make_cluster(machine="tally:Tally", settings={"http_api": True})
    first = await cluster.start()
    assert call(cluster.node(first), "/v1/write", 2) == 2
    client = cluster.client(timeout_seconds=20)
    try:
        assert await client.take_snapshot(first) > 0
        cluster.kill(first)
        leader = cluster.node(await cluster.wait_for_leader(other_than=first))
        assert await client.write(3) == 5
        await cluster.restart(first)
        assert call(cluster.node(first), "/v1/read", 0) == [5, "objects" not in add_ons]
        await client.remove(first)
        assert len((await client.leader_status())["members"]) == 2
    finally:
        await client.close()
    assert "raft_term" in str(fetch(leader, "/metrics"))
    assert b"<html" in fetch(leader, "/")
    assert json.loads(fetch(leader, "/status"))["role"] == "leader"
    assert "/v1/write" in json.loads(fetch(leader, "/v1/openapi.json"))["paths"]
    assert not any("Traceback" in each.log for each in cluster.nodes.values())


@pytest.fixture
def shared_directory() -> Iterator[Path]:
    """A directory that another user can reach, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory() as path:
        os.chmod(path, 0o755)
        yield Path(path)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to start a node as another user")
@pytest_twisted.ensureDeferred
async def test_a_class_runs_as_a_user_who_cannot_read_the_package(
    shared_directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (code := shared_directory / "code").mkdir(0o700)
    copy_package(code, monkeypatch)
    (code / "visits.py").write_text(VISITS)
    directory, user = shared_directory / "nodes", pwd.getpwnam("nobody")
    cluster = ProcessCluster(directory, 1, machine="visits:Visits", settings={"http_api": True})
    shutil.chown(directory, user.pw_uid, user.pw_gid)
    (node,) = cluster.nodes.values()
    node.arguments[:0] = [f"--uid={user.pw_uid}", f"--gid={user.pw_gid}"]
    try:
        await cluster.start()
        assert call(node, "/v1/methods/visit", {}) == 1
        assert "/v1/methods/visit" in json.loads(fetch(node, "/v1/openapi.json"))["paths"]
        assert "raft_term" in str(fetch(node, "/metrics"))
        assert node.data_directory.stat().st_uid == user.pw_uid
    finally:
        cluster.destroy()
    assert "Traceback" not in node.log
