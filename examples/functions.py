"""Three nodes in one process, through the module-level functions: python functions.py"""

import tempfile

from twisted.internet.task import react

import raft


async def main(_reactor: object, directory: str) -> None:
    nodes = []
    for name in ("a", "b", "c"):
        peers, clients = f"unix:{directory}/{name}.peers", f"unix:{directory}/{name}.clients"
        settings = raft.NodeSettings(name, f"{directory}/{name}", peers, clients)
        nodes.append(await raft.start_node(name, settings))
    if not raft.status("a")["members"]:  # Bootstrap once, on one node.
        await raft.set_configuration("a", ["a", "b", "c"], timeout=30)
    await nodes[0].when_leader()

    await raft.write(raft.leader("a"), ["set", "colour", "green"], timeout=30)
    print(await raft.read("b", ["get", "colour"], timeout=30, consistency="linearizable"))

    index = raft.status("b")["last_applied"]
    assert isinstance(index, int)
    # The leader appends entries of its own, so the write need not be the last one.
    while (entry := await raft.get_entry("b", index))["kind"] != "command":
        index -= 1
    print(entry["command"])

    for name in ("a", "b", "c"):
        await raft.stop_node(name)


with tempfile.TemporaryDirectory() as scratch:
    react(main, [scratch])
