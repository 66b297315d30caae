"""`raft release check --running` has the verdict of a starting node."""

import json
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from raft.cli.main import run
from raft.errors import BadConfiguration
from raft.formats.backup_file import BackupReader
from raft.objects import BlockingProxy, DeferredProxy
from raft.objects.release.stored_state import refusal_of_nodes
from raft.testing import InProcessCluster
from raft.transport.ports import address_of
from tests.node.running import Nodes
from tests.objects.loading import load
from tests.objects.release.deploys import checked, described

SOURCE = """
@frozen
class Mail:
    to: str
    # job

class App(Durable):
    total: int = 0
    # field

    @command
    def begin(self) -> None:
        self.total += 1
        self.start_timer("t", 9999, self.end)
        self.enqueue("mail", Mail("ada"))

    @command
    def end(self) -> None: ...
"""


def release(*edit):
    return load(SOURCE.replace(*edit) if edit else SOURCE, keeps_source=True)


def begin(cluster, module):
    type("Remote", (BlockingProxy, module.App), {})(cluster).begin()


@pytest.mark.parametrize(
    ("edit", "said"),
    [
        (("# field", "note: int = 0"), "note"),
        (("# field", 'note: str = ""'), ""),
        (("end", "finish"), "the timer 't' will call end()"),
        (("# job", "subject: str"), "a pending job"),
        (("# job", 'subject: str = ""'), ""),
    ],
)
def test_the_verdict_is_that_of_a_node(tmp_path, monkeypatch, edit, said):
    first, undone, hotfix = release(), release("# field", 'note: str = ""'), release(*edit)
    with InProcessCluster(first.App) as cluster:
        for module in (undone, first):
            cluster.deploy(module.App)
            begin(cluster, module)
        # The process of a release has no module of another one, in which to find a job's class.
        for module in (undone, first):
            monkeypatch.setitem(sys.modules, module.__name__, hotfix)
        cluster.run(cluster.nodes["n1"].backup(path := str(tmp_path / "state")))
        with BackupReader.open(path) as reader:
            refusal = refusal_of_nodes(hotfix.App(), reader.meta, reader.chunks(), False)
        assert (said in refusal, bool(refusal)) == (True, bool(said))
        if said:
            with pytest.raises(BadConfiguration) as raised:
                cluster.deploy(hotfix.App)
            assert refusal in str(raised.value)
        else:
            cluster.deploy(hotfix.App)


def test_a_release_from_before_a_migration_or_without_it_is_refused(tmp_path):
    def at(version, *migrations):
        methods = [f"@migration({it})\n    def to_{it}(self) -> None: ..." for it in migrations]
        source = SOURCE.replace("(Durable)", f"(Durable, version={version})")
        return load(source.replace("# field", "\n    ".join(methods)), keeps_source=True).App

    with InProcessCluster(at(2, 2), nodes=1) as cluster:
        cluster.run(cluster.client().write(["begin"]))
        cluster.run(cluster.nodes["n1"].backup(path := str(tmp_path / "state")))
        for kind, said in (at(1), "migrated to"), (at(4, 4), "no migration"), (at(3, 2, 3), ""):
            with BackupReader.open(path) as reader:
                refusal = refusal_of_nodes(kind(), reader.meta, reader.chunks(), True)
            assert (said in refusal, bool(refusal)) == (True, bool(said))
            with pytest.raises(BadConfiguration, match=said) if said else nullcontext():
                cluster.deploy(kind)


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_the_command_asks_the_cluster_and_counts_as_no_backup(tmp_path, capsys):
    first, running = release(), release("# field", 'note: str = ""')
    hotfix = release("# field", "note: int = 0")
    assert checked(first, hotfix).ok
    Path(file := tmp_path / "release.json").write_text(described(first)[0].text())
    nodes = Nodes(tmp_path)
    try:
        (node,) = await nodes.found("a", machine=running.App())
        await node.when_ready()
        await type("Remote", (DeferredProxy, running.App), {})(node).begin()

        async def check(module, *files):
            at = ["-e", address_of(node.client_port), "-t", "20", "--json"]
            words = ["release", "check", *map(str, files), f"{module.__name__}:App", *at]
            code = await deferToThread(run, words)
            return code, json.loads(capsys.readouterr().out)

        code, report = await check(hotfix, file)
        assert (code, report["changes"][0]["stops_nodes"]) == (1, True)
        assert (await check(running))[0] == 0
        # The file is of a release that was never deployed, and the nodes know better.
        file.write_text(described(hotfix)[0].text())
        code, report = await check(running, file)
        assert (code, "The nodes accept this code" in str(report)) == (0, True)
        assert node.status()["last_backup_at"] == 0
    finally:
        await nodes.stop()


def test_a_check_needs_a_file_or_a_cluster(capsys):
    assert run(["release", "check", "shop:Shop"]) == 2
    assert "--running" in capsys.readouterr().err
