"""Incidents with two faults, of which only one can be ended first."""

import shutil

from tests.integration.incidents.scene import commands_of, runs, until


def first_remedy(scene, kind, node, beside):
    """Return the commands of the first problem, once it is this one and the kind `beside` shows.

    No command that changes the members may be printed meanwhile.
    """

    def listed():
        # The verdict `no-writes` only refers to the problems below it.
        found = [it for it in scene.problems() if it["kind"] != "no-writes"]
        return {kind, beside} <= {each["kind"] for each in found} and found

    first, *others = until(listed, scene.report)
    assert (first["kind"], first["node"]) == (kind, node), scene.report()
    for step in (step for each in (first, *others) for step in each["remedy"]):
        assert not step["run"].startswith(("raft member", "raft join", "raft rejoin")), step
    return commands_of(first)


@runs("member replace", leaves=["low-disk"])
def a_disk_is_full_and_a_volume_is_lost(scene):
    scene.fill("node2")
    scene.wipe("node3")
    scene.problem("no-writes")
    commands = first_remedy(scene, "disk-full", "node2", beside="refused")
    node = scene.nodes["node3"].place
    replace = f"member replace node3 node3 {node.peers} {node.clients} --yes --cluster orders"
    assert "Nothing was done" in scene.raft(replace, fails=True)
    assert [*commands] == ["raft snapshot"]
    (scene.nodes["node2"].data_directory / "ballast").unlink()
    scene.is_over("no-writes")
    scene.is_over("disk-full")
    scene.follow(commands_of(scene.problem("refused"))["raft member replace"])


@runs("snapshot --free-log", "join --replace", leaves=["low-disk"])
def a_disk_is_full_and_a_host_is_lost(scene):
    scene.fill("node2")
    scene.stop("node3")
    scene.follow(first_remedy(scene, "disk-full", "node2", beside="unreachable")["raft snapshot"])
    scene.is_over("disk-full")
    scene.start_a_new_node()
    scene.follow(scene.remedy("unreachable")["raft join"])


@runs("rejoin")
def a_node_has_diverged_and_another_is_down(scene):
    scene.diverge("node2")
    scene.stop("node3")
    start = first_remedy(scene, "no-majority", "", beside="diverged")["twistd -n"]
    assert start.endswith("node3.toml")
    # With a restart, node1 forgets that node2 has diverged.
    scene.restart("node1")
    start = first_remedy(scene, "no-majority", "", beside="diverged")["twistd -n"]
    assert start.endswith("node3.toml")
    scene.follow(start)
    scene.is_over("no-majority")
    scene.rejoin(scene.remedy("diverged")["raft rejoin"], "node2")


@runs("backup", "restore")
def a_directory_is_deleted_and_a_volume_is_lost(scene):
    scene.wipe("node3")
    scene.problem("refused")
    shutil.rmtree(scene.nodes["node2"].data_directory)
    commands = first_remedy(scene, "directory-lost", "node2", beside="refused")
    scene.follow(commands["raft backup"])
    scene.start_a_new_cluster()
    scene.follow(commands["raft restore"])


@runs("backup")
def two_logs_are_damaged(scene):
    scene.damage_what_node3_lacks("node1", "node2")
    scene.nodes["node3"].start()
    until(lambda: len(scene.all_of("damaged-log")) == 2, scene.report)
    commands = first_remedy(scene, "damaged-log", scene.status()["leader"], beside="damaged-log")
    scene.follow(commands["raft backup"])
    scene.start_a_new_cluster()
    scene.raft("restore saved.backup --encryption-keys data.keys")
    assert "x" * 9 in scene.raft("read 0")


PAIRS = [
    a_disk_is_full_and_a_volume_is_lost,
    a_disk_is_full_and_a_host_is_lost,
    a_node_has_diverged_and_another_is_down,
    a_directory_is_deleted_and_a_volume_is_lost,
    two_logs_are_damaged,
]
