"""Network faults, between nodes and between nodes and their clients."""

from __future__ import annotations

import random
from collections.abc import Iterable

from raft.tools.chaos.mesh import CLIENTS
from raft.tools.chaos.proxy import Link, Mode
from raft.tools.chaos.stage import Nobody, Stage


async def _during(
    stage: Stage, links: Iterable[Link], mode: Mode, units: float, delay_seconds: float = 0.0
) -> None:
    changed = list(links)
    for link in changed:
        link.become(mode, delay_seconds)
    try:
        await stage.sleep_units(units)
    finally:
        for link in changed:
            link.become(Mode.OPEN)


def _ids(stage: Stage) -> list[str]:
    ids = list(stage.cluster.nodes)
    if len(ids) < 2:
        raise Nobody
    return ids


def _one(stage: Stage, rng: random.Random) -> tuple[str, list[str]]:
    """Return the id of a random node, more often the leader, and a list of the other ids."""
    ids = _ids(stage)
    wants_leader, place = rng.random() < 0.5, rng.random()
    leads = wants_leader and stage.leader in ids
    one = stage.leader if leads else ids[int(place * len(ids))]
    return one, [id for id in ids if id != one]


def _any_link(stage: Stage, rng: random.Random) -> Link:
    one, others = _one(stage, rng)
    other = rng.choice(others)
    return stage.mesh.link(*((one, other) if rng.random() < 0.5 else (other, one)))


async def one_way(stage: Stage, rng: random.Random) -> None:
    """Cut one direction of the link between two nodes for a while."""
    units, link = stage.units(rng), _any_link(stage, rng)
    stage.record("cut one way", f"{link.source} -> {link.target} is cut for {units:.1f} T")
    await _during(stage, [link], Mode.CUT, units)


async def deaf(stage: Stage, rng: random.Random) -> None:
    """Cut all links from the other nodes to one node, which can still send."""
    units, (one, others) = stage.units(rng), _one(stage, rng)
    stage.record("deaf", f"{one} receives nothing from other nodes for {units:.1f} T")
    await _during(stage, [stage.mesh.link(id, one) for id in others], Mode.CUT, units)


async def mute(stage: Stage, rng: random.Random) -> None:
    """Cut all links from one node to the other nodes, from which it can still receive."""
    units, (one, others) = stage.units(rng), _one(stage, rng)
    stage.record("mute", f"no other node receives from {one} for {units:.1f} T")
    await _during(stage, [stage.mesh.link(one, id) for id in others], Mode.CUT, units)


async def isolate(stage: Stage, rng: random.Random) -> None:
    """Cut a node off from all others for a while, and in half of the cases from its clients too."""
    units, (one, others) = stage.units(rng), _one(stage, rng)
    with_clients = [CLIENTS] if rng.random() < 0.5 else []
    also = " and its clients" if with_clients else ""
    stage.record("isolated", f"{one} is cut off from the others{also} for {units:.1f} T")
    await _during(stage, stage.mesh.around(one, [*others, *with_clients]), Mode.CUT, units)


async def halves(stage: Stage, rng: random.Random) -> None:
    """Partition the cluster into two random groups."""
    units, ids = stage.units(rng), _ids(stage)
    rng.shuffle(ids)
    cut = rng.randrange(1, len(ids))
    stage.record("halves", f"{ids[:cut]} and {ids[cut:]} are partitioned for {units:.1f} T")
    links = [link for one in ids[:cut] for link in stage.mesh.around(one, ids[cut:])]
    await _during(stage, links, Mode.CUT, units)


async def black_hole(stage: Stage, rng: random.Random) -> None:
    """Stall one link to a node, or all of them, so that bytes arrive only after the fault."""
    units, (one, others) = stage.units(rng), _one(stage, rng)
    sources = others if rng.random() < 0.5 else [rng.choice(others)]
    stage.record("black hole", f"{sources} -> {one} is a black hole for {units:.1f} T")
    await _during(stage, [stage.mesh.link(id, one) for id in sources], Mode.STALL, units)


async def trickle(stage: Stage, rng: random.Random) -> None:
    """Slow a link down to one byte per second."""
    units, link = stage.units(rng, 3.0), _any_link(stage, rng)
    stage.record(
        "trickle", f"{link.source} -> {link.target} passes one byte per second for {units:.1f} T"
    )
    await _during(stage, [link], Mode.TRICKLE, units)


async def delay(stage: Stage, rng: random.Random) -> None:
    """Delay the links to one node, or all links between nodes, by up to two election timeouts."""
    units, late = stage.units(rng, 3.0), stage.units(rng, 0.05, 2.0)
    one, others = _one(stage, rng)
    links = [stage.mesh.link(id, one) for id in others]
    if rng.random() < 0.3:
        links = [link for id in [one, *others] for link in stage.mesh.around(id, others)]
    stage.record(
        "delay", f"{len(links)} links around {one} are {late:.2f} T late for {units:.1f} T"
    )
    await _during(stage, links, Mode.OPEN, units, late * stage.unit_seconds)


async def refuse(stage: Stage, rng: random.Random) -> None:
    """For a while, reset all existing and new connections between two nodes."""
    units, link = stage.units(rng), _any_link(stage, rng)
    stage.record("refuse", f"{link.source} -> {link.target} is reset for {units:.1f} T")
    await _during(stage, [link], Mode.REFUSE, units)


async def flap(stage: Stage, rng: random.Random) -> None:
    """Isolate a node and reconnect it ten times, at intervals of 0.05 to 2 election timeouts."""
    units, (one, others) = stage.units(rng, 0.05, 2.0), _one(stage, rng)
    stage.record("flapping", f"{one} is cut off and reconnected 10 times, every {units:.2f} T")
    for _ in range(10):
        await _during(stage, stage.mesh.around(one, others), Mode.CUT, units)
        await stage.sleep_units(units)


async def reset(stage: Stage, rng: random.Random) -> None:
    """Reset all connections of a node. They can be reestablished at once."""
    one, others = _one(stage, rng)
    count = sum(link.reset() for link in stage.mesh.around(one, [*others, CLIENTS]))
    stage.record("reset", f"{count} flows of {one} are reset")


async def duplicate(stage: Stage, rng: random.Random) -> None:
    """Send earlier messages again, on new connections."""
    one, others = _one(stage, rng)
    count = sum(stage.mesh.link(id, one).duplicate() for id in others)
    stage.record("duplicate", f"{count} connections to {one} are replayed")


async def garbage(stage: Stage, rng: random.Random) -> None:
    """Insert random bytes into the peer connections to a node."""
    one, others = _one(stage, rng)
    count = sum(stage.mesh.link(id, one).garble(rng) for id in others)
    stage.record("garbage", f"{count} connections to {one} are garbled")


async def sleeper(stage: Stage, rng: random.Random) -> None:
    """Pause and isolate a leader, and resume it while it still believes that it leads.

    Meanwhile the other nodes elect a new leader. When the old one resumes, client requests are
    waiting in its sockets, and no peer can inform it of the new term.
    """
    units, place = stage.units(rng, 2.5, 6.0), rng.random()
    free = stage.free
    if not free:
        raise Nobody
    one = stage.leader if stage.leader in free else free[int(place * len(free))]
    links = list(stage.mesh.around(one, [id for id in _ids(stage) if id != one]))
    with stage.held(one):
        stage.record("sleeper", f"{one} is paused for {units:.1f} T and resumes while cut off")
        for link in links:
            link.become(Mode.CUT)
        stage.cluster.pause(one)
        try:
            await stage.sleep_units(units)
        finally:
            stage.cluster.resume(one)
        await _during(stage, links, Mode.CUT, 1.0)


async def clients_cut(stage: Stage, rng: random.Random) -> None:
    """Cut the clients off from a node, in one direction or in both."""
    units, (one, _) = stage.units(rng), _one(stage, rng)
    mode = rng.choice([Mode.CUT, Mode.CUT, Mode.STALL])
    links = list(stage.mesh.between(CLIENTS, one))
    if rng.random() < 0.7:
        links = [rng.choice(links)]
    names = ", ".join(f"{link.source} -> {link.target}" for link in links)
    stage.record("clients cut", f"{names}: {mode.value} for {units:.1f} T")
    await _during(stage, links, mode, units)
