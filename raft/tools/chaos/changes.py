"""Faults that change the membership: adding, removing and replacing nodes, and losing a disk."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from raft.errors import RaftError, Timeout
from raft.tools.chaos.stage import Nobody, Stage, tried

ATTEMPT_SECONDS: Final = 10.0
CHANGE_SECONDS: Final = 40.0
"""How long a change is retried. After that, it is left until the cluster has been healed."""


@contextmanager
def changing(stage: Stage) -> Iterator[None]:
    """Exclude other membership changes. Raise `Nobody` if one is already in progress."""
    if stage.is_changing:
        raise Nobody
    stage.is_changing = True
    try:
        yield
    finally:
        stage.is_changing = False


Members = dict[str, bool]


async def until(
    stage: Stage, change: Callable[[], Any], is_made: Callable[[Members], bool]
) -> bool:
    """Repeat the membership `change` until `is_made` is true of the committed members.

    Returns False if that has not happened after `CHANGE_SECONDS`.
    """
    deadline = time.monotonic() + CHANGE_SECONDS
    while time.monotonic() < deadline:
        await tried(change())
        try:
            members = await stage.members()
            if members is not None and is_made(members):
                return True
        except RaftError:
            # There is no leader at the moment, so request the change again.
            pass
        await stage.sleep(0.2)
    return False


async def replace(stage: Stage, rng: random.Random) -> None:
    """Start a new node, and have it replace a member, which is stopped once that has committed."""
    with changing(stage), stage.taken(rng) as old:
        new = _newcomer(stage)
        stage.record("replace", f"{new} replaces {old}")
        given, client = stage.cluster.member(new), stage.client
        if await until(
            stage,
            lambda: client.replace(old, given, ATTEMPT_SECONDS),
            lambda members: members.get(new, False) and old not in members,
        ):
            _retire(stage, old)


async def grow_and_shrink(stage: Stage, rng: random.Random) -> None:
    """Add a learner, usually promote it, and then remove it or another member."""
    votes, place, pause = rng.random() < 0.7, rng.random(), stage.units(rng, 1.0, 5.0)
    with changing(stage):
        new = _newcomer(stage)
        stage.record("learner", f"{new} is added as a learner")
        given, client = stage.cluster.member(new), stage.client
        if not await until(
            stage,
            lambda: client.add_learner(given, ATTEMPT_SECONDS),
            lambda members: new in members,
        ):
            return
        await stage.sleep_units(pause)
        gone = new
        if votes and await tried(client.promote(new, ATTEMPT_SECONDS)):
            stage.record("promote", f"{new} is promoted to voter")
            free = stage.free
            gone = free[int(place * len(free))] if free else new
        # A fault that has chosen the new node needs it until that fault is undone.
        while gone in stage.busy:
            await stage.sleep(0.2)
        with stage.held(gone):
            stage.record("remove", f"{gone} is removed")
            await remove(stage, gone)


async def remove(stage: Stage, id: str) -> bool:
    """Remove the member `id`, and return whether the removal was committed in time.

    Only if it was is the node's process stopped.
    """
    client = stage.client
    removed = await until(
        stage, lambda: client.remove(id, ATTEMPT_SECONDS), lambda members: id not in members
    )
    if removed:
        _retire(stage, id)
    return removed


def _newcomer(stage: Stage) -> str:
    id = stage.cluster.newcomer().id
    stage.start(id)
    return id


def _retire(stage: Stage, id: str) -> None:
    stage.down.add(id)
    stage.cluster.retire(id)


async def wipe(stage: Stage, rng: random.Random) -> None:
    """Kill a node, delete its data, remove it from the cluster, and add it again.

    At most a minority of the nodes is ever without its data.
    """
    most = (len(stage.cluster.nodes) - 1) // 2
    with changing(stage), stage.taken(rng) as id:
        if len(stage.damaged) >= most:
            raise Nobody
        stage.record("wipe", f"{id} loses its disk, is removed, and joins again")
        stage.damaged[id] = False
        stage.kill(id)
        stage.cluster.wipe(id)
        await rejoin(stage, id)


async def rejoin(stage: Stage, id: str) -> bool:
    """Remove a node whose data was wiped and add it again. Return whether that succeeded."""
    client, given = stage.client, stage.cluster.member(id)
    if not stage.damaged[id]:
        if not await until(
            stage, lambda: client.remove(id, ATTEMPT_SECONDS), lambda members: id not in members
        ):
            return False
        stage.damaged[id] = True
    stage.start(id)
    if not await until(
        stage,
        lambda: client.add(given, ATTEMPT_SECONDS),
        lambda members: members.get(id, False),
    ):
        return False
    del stage.damaged[id]
    return True


async def reconcile(stage: Stage, size: int) -> None:
    """After healing, complete any unfinished membership changes and restore the cluster's size.

    Raises:
        RaftError: the cluster did not report its members.
    """
    for id in list(stage.damaged):
        if not await rejoin(stage, id):
            stage.violated(f"{id} lost its disk and cannot join again")
    # A change whose request has timed out may still complete, so each step reads the members anew.
    while True:
        members = await _settled_members(stage)
        _run_only(stage, members)
        # Learners come first, then the oldest member.
        id = min(members, key=lambda each: members[each])
        if len(members) > size:
            is_made, failure = await remove(stage, id), "cannot be removed"
        elif len(members) < size:
            id = _newcomer(stage)
            is_made, failure = await _add(stage, id), "cannot join"
        elif not members[id]:
            is_made, failure = await _promote(stage, id), "cannot be promoted"
        else:
            return
        if not is_made:
            stage.violated(f"{id} {failure}")
            return


def _run_only(stage: Stage, members: Members) -> None:
    for node in list(stage.cluster.retired):
        if node.id in members:
            stage.cluster.recall(node.id)
            stage.down.discard(node.id)
    for id in [id for id in stage.cluster.nodes if id not in members]:
        _retire(stage, id)


async def _add(stage: Stage, id: str) -> bool:
    client, given = stage.client, stage.cluster.member(id)
    return await until(
        stage, lambda: client.add(given, ATTEMPT_SECONDS), lambda members: members.get(id, False)
    )


async def _promote(stage: Stage, id: str) -> bool:
    client = stage.client
    return await until(
        stage, lambda: client.promote(id, ATTEMPT_SECONDS), lambda members: members.get(id, True)
    )


async def _settled_members(stage: Stage) -> Members:
    deadline = time.monotonic() + CHANGE_SECONDS
    while True:
        members = await stage.members(CHANGE_SECONDS)
        if members is not None:
            return members
        if time.monotonic() > deadline:
            raise Timeout(False, "a membership change was not committed in time")
        await stage.sleep(0.1)
