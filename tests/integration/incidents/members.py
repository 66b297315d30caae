"""Incidents of the members and of the network between them."""

import json

from raft.testing.ports import free_base_port
from raft.testing.processes import PORTS_ABOVE
from tests.integration.incidents.scene import (
    runs,
    until,
)


@runs("join --replace", "member remove", leaves=["no-spare"])
def a_node_is_down(scene):
    scene.stop("node3")
    scene.follow(scene.remedy("unreachable")["twistd -n"])
    scene.is_over("unreachable")
    scene.stop("node3")
    scene.start_a_new_node()
    scene.follow(scene.remedy("unreachable")["raft join"])
    scene.is_over("unreachable")
    scene.raft("member demote node2")
    scene.stop("node2")
    scene.follow(scene.remedy("unreachable")["raft member remove"])


@runs("recover --survey", "recover --dry-run", leaves=["no-spare"])
def most_nodes_are_down(scene):
    # A learner is a second survivor, with which the first must be compared.
    scene.raft("member demote node3")
    scene.stop("node2")
    survey = scene.remedy("no-majority")["raft recover"]
    scene.stop("node1", "node3")
    assert "Nodes of cluster" in scene.follow(survey)
    scene.cluster.start_processes()
    scene.raft("member promote node3 -t 60")
    scene.let_node1_lead()
    scene.stop("node2", "node3")
    scene.follow(scene.remedy("no-majority")["twistd -n"])
    scene.is_over("no-majority")
    scene.stop("node2")
    preview = scene.remedy("no-majority")["raft recover"]
    scene.stop("node1")
    scene.follow(preview)
    scene.follow(preview.replace("--dry-run", "--yes"))
    scene.nodes["node1"].start()
    scene.problem("no-spare")


@runs("member replace", "rejoin")
def a_volume_is_lost(scene):
    scene.wipe("node3")
    scene.follow(scene.remedy("refused")["raft member replace"])
    scene.is_over("refused")
    scene.wipe("node3")
    scene.rejoin(scene.remedy("refused")["raft rejoin"], "node3")


@runs("rejoin")
def a_node_was_removed(scene):
    scene.raft("member remove node3 --yes --cluster orders")
    scene.rejoin(scene.remedy("removed")["raft rejoin"], "node3")


@runs("member promote", "join")
def two_voters_are_left(scene):
    scene.raft("member demote node3")
    scene.follow(scene.remedy("no-spare")["raft member promote"])
    scene.is_over("no-spare")
    scene.raft("member remove node3 --yes --cluster orders")
    scene.start_a_new_node()
    scene.stop("node3")
    scene.follow(scene.remedy("no-spare")["raft join"])


@runs("join")
def a_new_node_waits(scene):
    address = scene.start_a_new_node()
    until(lambda: "node4" in scene.attempt(f"status -e {address}")[0], lambda: "no answer")
    both = f"-e {address},{scene.nodes['node1'].address} --certificate tls/admin.pem"
    scene.placeholders.clear()
    scene.follow(scene.remedy("no-cluster", both)["raft join"])


@runs("member move")
def a_node_has_moved(scene):
    place, port = scene.nodes["node3"].place, free_base_port(1, PORTS_ABOVE)
    scene.stop("node3")
    scene.delete_members("node3")
    for old, new in (place.peers, port + 1), (place.clients, port + 1001):
        scene.edit("node3", f":{old.rpartition(':')[2]}", f":{new}")
    scene.nodes["node3"].start()
    scene.follow(scene.remedy("moved")["raft member move"])


@runs()
def a_node_is_held(scene):
    scene.stop("node3")
    scene.nodes["node3"].arguments.append("--hold")
    scene.nodes["node3"].start()
    command = scene.remedy("held")["twistd -n"]
    scene.stop("node3")
    scene.follow(command)
    scene.is_over("unreachable")


@runs("status")
def an_election_takes_long(scene):
    # No node can store its vote.
    (flag := scene.path / "hung-disk").touch()
    scene.stop("node1")
    said = scene.follow(scene.remedy("election")["raft status"], fails=True)
    assert said.count("knows no leader: it reaches 2 of 3 voters") == 2
    assert "fsync" in scene.problem("slow-disk")["effect"]
    flag.unlink()
    scene.is_over("election")
    scene.nodes["node1"].start()


@runs()
def a_firewall_cuts_a_node_off(scene):
    port = scene.nodes["node3"].place.peers.rpartition(":")[2]
    (firewall := scene.path / "node3.firewall").write_text(port)
    scene.restart("node3")
    scene.raft("""write '"missed"'""")
    problem = scene.problem("cut-off")
    assert (problem["node"], scene.remedy("cut-off")) == ("node3", {})
    assert "No route to host" in scene.nodes["node3"].log
    firewall.unlink()


def split_and_back_up(scene, name):
    """Recover node3 while the others run, write to both sides, and follow the first step."""
    node = scene.nodes["node3"]
    scene.stop("node3")
    scene.raft(f"recover --config node3.toml {node.data_directory} --yes")
    node.start()
    for id in ("node3", "node1"):
        scene.raft(f"""write '"{name} {id}"' -e {scene.nodes[id].address}""")
    backup = scene.remedy("split")["raft backup"]
    for id in ("node3", "node1"):
        scene.placeholders |= {"FILE": f"{name}-{id}.backup", "ADDRESS": scene.nodes[id].address}
        assert f"from {id}" in scene.follow(backup)


@runs("backup", "rejoin")
def a_node_is_recovered_beside_the_majority(scene):
    for name, kept, others in ("a", "node1", ["node3"]), ("b", "node3", ["node1", "node2"]):
        split_and_back_up(scene, name)
        for id in others:
            address = scene.nodes[kept].address
            scene.rejoin(f"raft rejoin --config {id}.toml -e {address} --cluster orders", id)
        scene.is_well()
    assert json.loads(scene.raft("read 0")) == ["first", "a node1", "b node3"]
    # The writes of the side that was given up are in its backup.
    scene.raft(
        "restore b-node1.backup --replace --encryption-keys data.keys --yes --cluster orders"
    )
    assert json.loads(scene.raft("read 0")) == ["first", "a node1", "b node1"]
