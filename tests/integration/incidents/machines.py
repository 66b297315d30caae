"""Incidents that a hand-written state machine or its application causes."""

from tests.integration.incidents.scene import COMPARED, LARGE_WRITE, runs, until


@runs("rejoin")
def a_node_has_diverged(scene):
    scene.diverge("node3")
    scene.rejoin(scene.remedy("diverged")["raft rejoin"], "node3")
    (old,) = scene.path.glob("node3-data.before-rejoin-*")
    assert (old / "diverged").exists()


@runs("backup", "restore --replace")
def all_nodes_differ(scene):
    scene.raft("""write '"random"'""")
    commands = scene.remedy("disputed")
    scene.follow(commands["raft backup"])
    scene.follow(commands["raft restore"])


@runs("snapshot")
def snapshots_fail(scene):
    (flag := scene.path / "no-snapshots").touch()
    scene.raft("snapshot node3", fails=True)
    command = scene.remedy("snapshot")["raft snapshot"]
    flag.unlink()
    scene.follow(command)


@runs("snapshot --accept-loss", "snapshot --accept-loss --free-log", leaves=["low-disk"])
def snapshots_lose_data(scene):
    scene.move_to_a_small_disk("node3")
    (scene.path / "forgetful").touch()
    scene.raft("snapshot node3", fails=True)
    scene.follow_all("snapshot-doubt")
    scene.is_over("snapshot-doubt")
    for _ in range(6):
        scene.raft(LARGE_WRITE)
    scene.raft("snapshot node3", fails=True)
    scene.problem("snapshot-doubt")
    scene.use_up_the_disk("node3")
    scene.follow_all("disk-full")
    scene.is_over("disk-full")


@runs("snapshot")
def snapshots_cannot_be_checked(scene):
    (flag := scene.path / "node3.writes-a-file").touch()
    scene.raft("snapshot node3")
    assert "write a file" in scene.problem("snapshot-unchecked")["effect"]
    command = scene.remedy("snapshot-unchecked")["raft snapshot"]
    flag.unlink()
    scene.follow(command)


@runs("read", "backup", "restore --replace", machine=COMPARED)
def the_states_differ_but_not_the_results(scene):
    (flag := scene.path / "node3.shouts").touch()
    scene.raft("""write '"second"'""")
    wrong = scene.nodes["node3"].address
    until(lambda: len(scene.notes_of(wrong)) == 2, lambda: "node3 is behind")
    flag.unlink()
    # The nodes compare their snapshots after any of them has started.
    scene.restart("node2")
    commands = scene.remedy("snapshots-differ")
    for address, note in (wrong, "SECOND"), (scene.nodes["node2"].address, "second"):
        scene.placeholders["ADDRESS"] = address
        assert note in scene.follow(commands["raft read"])
    scene.follow(commands["raft backup"])
    scene.follow(commands["raft restore"])
    scene.is_well()
    assert scene.notes_of(wrong) == ["first", "second"]


APPLICATION = """
from pathlib import Path
from twisted.application.service import Application, Service
import raft

class Mailer(Service):
    def startService(self):
        if Path("{id}.no-mail").exists():
            raise OSError("no mail server")
        Path("{id}.mails").touch()

def reset(index, query):
    if Path("{id}.no-cache").exists():
        raise OSError("no cache")

application = Application("orders")
process = raft.NodeProcess("{id}.toml")
process.setServiceParent(application)
raft.LeaderService(process.node, Mailer()).setServiceParent(process)
process.node.observe_commands(lambda index, command, result: None, reset)
"""


@runs("transfer")
def a_service_and_an_observer_fail(scene):
    (scene.path / "node1.no-mail").touch()
    for id, node in scene.nodes.items():
        (scene.path / f"{id}.tac").write_text(APPLICATION.format(id=id))
        node.arguments = ["-y", f"{id}.tac"]
    scene.restart(*scene.nodes)
    scene.let_node1_lead()
    command = scene.remedy("observer")["raft transfer"]
    assert "OSError: no mail server" in scene.nodes["node1"].log
    for each in scene.path.glob("*.mails"):
        each.unlink()
    scene.follow(command)
    scene.is_over("observer")
    until(lambda: [*scene.path.glob("*.mails")], lambda: "the service does not run")

    (flag := scene.path / "node1.no-cache").touch()
    scene.restart("node1")
    assert scene.problem("observer")["node"] == "node1"
    assert "OSError: no cache" in scene.nodes["node1"].log
    flag.unlink()
