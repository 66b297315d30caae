"""A recording that txraft 0.1 makes shows whether this release replays its log in the same way."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest
import pytest_twisted
from attrs import define
from twisted.internet.threads import deferToThread

from raft.client import RaftClient
from raft.errors import BadBackup, RaftError
from raft.testing.processes import ProcessCluster, twistd
from tests.integration.releases import FORMER_COMMIT, restarted, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]

FIRST = """
from dataclasses import dataclass
from attrs import Factory, define, field, frozen, validators
from raft.objects import *

@frozen
class Limit:
    most: int = field(default=0, validator=validators.le(1000))

@dataclass(frozen=True)
class Tariff:
    name: str
    fee: int = 5

@define
class Taken(Refusal):
    number: int

@define
class App(Replicated):
    rows: Table[int, int] = Factory(Table)
    limit: Limit = Limit()
    tariff: Tariff | None = None
    note: str = ""

    @command
    def set_tariff(self, tariff: Tariff) -> None:
        self.tariff = tariff

    @command
    def put(self, number: int) -> None:
        if number in self.rows:
            raise Taken(number)
        self.rows[number] = 60 // number

    @command
    def set_limit(self, most: int) -> None:
        self.limit = Limit(most)

    @query
    def values(self) -> list[int]:
        return list(self.rows.values())
"""
COORDINATED = FIRST.replace("App(Replicated)", "App(Coordinated)")
STRICTER = FIRST.replace("le(1000)", "le(10)")
RETIRING = FIRST.replace("(Replicated)", '(Replicated, retired=["note"])').replace(
    '    note: str = ""\n', '    note: str = ""\n    size: int = 0\n'
)
DELETED = FIRST.replace('note: str = ""', "size: int = 0")
RAFT = Path(sys.executable).with_name("raft")


@define
class Site:
    """One node, which begins with txraft 0.1."""

    cluster: ProcessCluster
    client: RaftClient
    former: list[str]

    @property
    def node(self):
        (node,) = self.cluster.nodes.values()
        return node

    def install(self, code):
        self.cluster.directory.joinpath("app.py").write_text(code)

    async def run(self, code, is_former=True):
        self.install(code)
        await restarted(self.cluster, self.node, [*(self.former if is_former else ()), *twistd()])

    async def put(self, *numbers):
        for number in numbers:
            await self.client.write(["put", {"number": number}])

    async def compare(self, code, *words):
        """Follow the manual up to the start of the node; return the comparison's process."""

        async def ended():
            return not self.node.running

        async def replay(release, *more):
            command = [*release, RAFT, "replay", "--config", self.node.config_path, *words, *more]
            return await deferToThread(subprocess.run, command, capture_output=True, text=True)

        self.node.signal(signal.SIGTERM)
        await self.cluster.until(ended, 15.0, "the node does not end", [self.node])
        recording = self.cluster.directory / "recording"
        recording.unlink(missing_ok=True)
        recorded = await replay(self.former, "--record", recording)
        assert not recorded.returncode, recorded
        self.install(code)
        return await replay([], "--compare", recording)


@pytest.fixture
def make_site(make_cluster, connect, releases, monkeypatch):
    # The versions of app.py may have one size and one time.
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    former = unpacked(FORMER_COMMIT, releases)

    async def make(code):
        cluster = make_cluster(size=1, machine="app:App")
        cluster.directory.joinpath("app.py").write_text(code)
        for node in cluster.nodes.values():
            node.program = [*former, *twistd()]
        await cluster.start()
        return Site(cluster, connect(cluster, timeout_seconds=30.0), former)

    return make


@pytest_twisted.ensureDeferred
async def test_a_class_that_becomes_coordinated_passes_and_a_changed_command_does_not(make_site):
    site = await make_site(FIRST)
    await site.put(1, 2)
    await site.client.write(["set_tariff", {"tariff": {"name": "without its default"}}])
    await site.client.take_snapshot(site.node.id)
    for command in (["put", {"number": 1}], ["put", {"number": 0}], ["put"], ["gone"], 7):
        with pytest.raises(RaftError):
            await site.client.write(command)
    await site.put(3)
    done = await site.compare(FIRST.replace("60 //", "90 //"))
    assert (done.returncode, "in        rows" in done.stdout) == (1, True), done
    await site.run(FIRST)
    done = await site.compare(COORDINATED)
    assert (done.returncode, "is the same too" in done.stdout) == (0, True), done
    await site.run(COORDINATED, is_former=False)
    assert await site.client.read(["values"]) == [60, 30, 20]


@pytest_twisted.ensureDeferred
async def test_a_refused_restore_that_would_now_succeed_is_found(make_site, tmp_path):
    other, backup = await make_site(FIRST), str(tmp_path / "backup")
    await other.client.write(["set_limit", {"most": 500}])
    await other.client.backup(backup)
    site = await make_site(STRICTER)
    await site.put(1)
    with pytest.raises(BadBackup):
        await site.client.restore(backup, replace=True)
    await site.put(2)
    done = await site.compare(FIRST)
    assert (done.returncode, "entry     restore" in done.stdout) == (1, True), done

    await site.run(STRICTER)
    done = await site.compare(STRICTER)
    assert not done.returncode, done
    await site.run(STRICTER)
    index = await site.client.take_snapshot(site.node.id)
    done = await site.compare(FIRST, "--from", str(index + 1))
    assert not done.returncode, done
    await site.run(FIRST, is_former=False)
    assert await site.client.read(["values"]) == [60, 30]


@pytest_twisted.ensureDeferred
async def test_code_that_cannot_repeat_a_restore_does_not_pass_over_it(make_site, tmp_path):
    site, backup = await make_site(FIRST), str(tmp_path / "backup")
    await site.put(1)
    await site.client.backup(backup)
    await site.run(RETIRING)
    await site.put(2, 3)
    index = await site.client.take_snapshot(site.node.id)
    await site.client.restore(backup, replace=True)
    done = await site.compare(DELETED, "--from", str(index + 1))
    assert (done.returncode, "would stop" in done.stderr) == (1, True), done
