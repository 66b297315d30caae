"""Incidents of a node's disk and files."""

import shutil

from tests.integration.incidents.scene import ENCRYPTION, commands_of, runs, until


@runs("snapshot --free-log", leaves=["low-disk"])
def a_disk_is_full(scene):
    # Without a snapshot, and without the space for one, no log can be deleted.
    scene.move_to_a_small_disk("node3")
    scene.use_up_the_disk("node3")
    assert scene.remedy("disk-full") == {}
    assert "no space" in scene.raft("snapshot --free-log node3", fails=True)
    (scene.nodes["node3"].data_directory / "ballast").unlink()
    scene.is_over("disk-full")
    scene.raft("snapshot node3")
    scene.use_up_the_disk("node3")
    assert "MiB of old log" in scene.follow(scene.remedy("disk-full")["raft snapshot"])


@runs("join --replace", "backup", "restore")
def directories_are_deleted(scene):
    shutil.rmtree(scene.nodes["node3"].data_directory)
    scene.start_a_new_node()
    scene.follow(scene.remedy("directory-lost")["raft join"])
    scene.is_over("directory-lost")
    assert scene.problem("removed")["node"] == "node3"
    scene.stop("node3")
    for id in ("node1", "node2"):
        shutil.rmtree(scene.nodes[id].data_directory)
    until(lambda: "raft backup" in scene.remedy("directory-lost"), lambda: "no backup is advised")
    commands = scene.remedy("directory-lost")
    scene.follow(commands["raft backup"])
    scene.start_a_new_cluster()
    scene.follow(commands["raft restore"])


@runs("keys new")
def a_node_does_not_encrypt(scene):
    scene.stop("node3")
    scene.edit("node3", ENCRYPTION, f"{ENCRYPTION}encrypt = false\n")
    scene.nodes["node3"].start()
    scene.placeholders["FILE"] = "data.keys"
    scene.follow(scene.remedy("unencrypted")["raft keys new"])
    scene.stop("node3")
    scene.edit("node3", "encrypt = false\n", "")
    scene.nodes["node3"].start()
    scene.is_over("unreachable")


@runs("join --replace")
def a_disk_is_slow(scene):
    (scene.path / "node3.slow-disk").touch()
    # Only a node that stores entries notices how slow its disk is.
    with scene.busy():
        assert scene.problem("slow-disk")["node"] == "node3"
        scene.start_a_new_node()
        scene.follow(scene.remedy("slow-disk")["raft join"])
        scene.stop("node3")
        scene.is_well()


@runs("join --replace", "transfer")
def a_log_is_damaged(scene):
    scene.damage_what_node3_lacks("node1")
    scene.nodes["node3"].start()
    until(lambda: scene.status()["leader"] == "node2", scene.report)
    # Once only the file is left of the damaged entries, a leader no longer hands over by itself.
    scene.raft("member can-stop node2 --wait 60")
    scene.raft("snapshot --free-log node1")
    scene.let_node1_lead()
    scene.follow(commands_of(scene.problem("damaged-log"))["raft transfer"])
    scene.start_a_new_node()
    scene.follow(scene.remedy("damaged-log")["raft join"])
    scene.stop("node1")
