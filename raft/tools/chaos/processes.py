"""Faults of processes, of their disks, descriptors and clocks."""

from __future__ import annotations

import random
import resource
import shutil
import signal
import socket
from pathlib import Path
from typing import Final

from raft.testing.processes import start_process
from raft.tools.chaos.stage import Nobody, Stage, tried

END_SECONDS: Final = 10.0
"""How long a node may take to shut down gracefully."""

HOUR: Final = 3600.0
JUMPS_SECONDS: Final = (-24 * HOUR, -HOUR, -10.0, 10.0, HOUR, 24 * HOUR)
STRANGERS: Final = 20
STRANGE_BYTES: Final = 20_000


async def kill(stage: Stage, rng: random.Random) -> None:
    """Kill a node's process, and start it again after up to 10 election timeouts.

    In 30% of the cases it is killed and started once more while it recovers.
    """
    units, hurry = stage.units(rng, 0.05, 10.0), rng.random() < 0.3
    with stage.taken(rng) as id:
        stage.record("kill -9", f"kill -9 of {id} for {units:.1f} T")
        stage.kill(id)
        await stage.sleep_units(units)
        stage.start(id)
        if hurry:
            # Kill it again while it is still recovering.
            await stage.sleep(rng.uniform(0.2, 1.0))
            stage.record("kill -9 in recovery", f"kill -9 of {id} while it starts")
            stage.kill(id)
            stage.start(id)


async def kill_all(stage: Stage, rng: random.Random) -> None:
    """Kill all processes at once, and start them one after another."""
    ids = stage.free
    if len(ids) < len(stage.cluster.running):
        raise Nobody
    pauses = {id: stage.units(rng, 0.05, 5.0) for id in ids}
    with stage.held(*ids):
        stage.record("kill -9 of all", "kill -9 of all at once")
        for id in ids:
            stage.kill(id)
        for id in sorted(ids, key=lambda each: pauses[each]):
            await stage.sleep_units(pauses[id] / len(ids))
            stage.start(id)


async def pause(stage: Stage, rng: random.Random) -> None:
    """Suspend a node's process for 0.5 to 20 election timeouts. Its connections stay open."""
    units = stage.units(rng)
    with stage.taken(rng) as id:
        stage.record("SIGSTOP", f"SIGSTOP of {id} for {units:.1f} T")
        stage.cluster.pause(id)
        try:
            await stage.sleep_units(units)
        finally:
            stage.cluster.resume(id)


async def slow_call(stage: Stage, rng: random.Random) -> None:
    """Make commands and queries block for 0.5 to 50 election timeouts, on one node or on all."""
    units, strikes_all = stage.units(rng, 0.5, 50.0), rng.random() < 0.3
    with stage.taken(rng) as id:
        ids = [id, *stage.free] if strikes_all else [id]
        stage.record("slow call", f"a slow call in {', '.join(ids)} for {units:.1f} T")
        for each in ids:
            stage.cluster.block_calls(each, units * stage.unit_seconds)
        with stage.held(*ids):
            try:
                await stage.sleep_units(units)
            finally:
                for each in ids:
                    stage.cluster.block_calls(each, 0.0)


async def roll(stage: Stage, _rng: random.Random) -> None:
    """Restart every node gracefully, one after another."""
    stage.record("rolling restart", "rolling restart")
    for id in list(stage.free):
        if id not in stage.free:
            continue
        with stage.held(id):
            stage.down.add(id)
            stage.cluster.kill(id, signal.SIGTERM)
            code = await stage.ended(id, END_SECONDS)
            if code is None:
                stage.violated(f"{id} was still running {END_SECONDS:g} s after SIGTERM")
                stage.cluster.kill(id)
            elif code not in (0, -signal.SIGTERM):
                stage.violated(f"{id} ended with code {code} after SIGTERM")
            stage.start(id)
            await stage.settled([id], END_SECONDS)


async def disk_error(stage: Stage, rng: random.Random) -> None:
    """Make a node's next durable write fail with EIO. The node must not acknowledge that write."""
    with stage.taken(rng) as id:
        injection = "fdatasync,pwritev2:error=EIO:when=1"
        await _injected(stage, id, injection, "EIO", rng.uniform(5, 10))


async def disk_full_call(stage: Stage, rng: random.Random) -> None:
    """Make the allocation of new log segments fail with ENOSPC for a while."""
    with stage.taken(rng) as id:
        await _injected(stage, id, "fallocate:error=ENOSPC", "ENOSPC", stage.units(rng, 2, 20))


async def _injected(stage: Stage, id: str, injection: str, name: str, units: float) -> None:
    process = stage.cluster.node(id).process
    strace = shutil.which("strace")
    if process is None or strace is None:
        raise Nobody
    stage.record(name, f"{name} at {injection.partition(':')[0]} of {id} for {units:.1f} T")
    call = injection.partition(":")[0]
    command = [strace, "-f", "-p", str(process.pid), "-o", "/dev/null", "-e", f"trace={call}"]
    tracing = start_process(
        [*command, "-e", f"inject={injection}"], Path(stage.cluster.directory, "strace.log")
    )
    stage.excused.add(id)
    try:
        await stage.sleep_units(units)
    finally:
        tracing.terminate()
        tracing.wait()
        await _forgiven(stage, id)


async def _forgiven(stage: Stage, id: str) -> None:
    """Wait until a node answers, possibly after a restart, and then stop tolerating its exits."""
    # The node may only notice the fault in its next turns, and may still exit then.
    await stage.sleep(0.5)
    await stage.settled([id], END_SECONDS)
    stage.excused.discard(id)


async def disk_full(stage: Stage, rng: random.Random) -> None:
    """Fill a node's disk up, and clear it again."""
    units = stage.units(rng, 2.0, 20.0)
    with stage.taken(rng) as id:
        if id not in stage.cluster.disks or not await stage.settled([id], 3.0):
            raise Nobody
        stage.record("disk full", f"the disk of {id} is full for {units:.1f} T")
        # The node exits if its last log segment is full too.
        stage.excused.add(id)
        stage.cluster.fill_disk(id)
        try:
            await stage.sleep_units(units)
        finally:
            stage.cluster.clear_disk(id)
            await _forgiven(stage, id)


async def few_descriptors(stage: Stage, rng: random.Random) -> None:
    """Leave a node only three free file descriptors, and open many connections to it."""
    units = stage.units(rng, 1.0, 10.0)
    with stage.taken(rng) as id:
        process = stage.cluster.node(id).process
        if process is None or not await stage.settled([id], 3.0) or process.poll() is not None:
            raise Nobody
        open_now = len(list(Path(f"/proc/{process.pid}/fd").iterdir()))
        soft, hard = resource.prlimit(process.pid, resource.RLIMIT_NOFILE)
        stage.record("descriptors", f"{id} has 3 descriptors left for {units:.1f} T")
        stage.excused.add(id)
        resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (open_now + 3, hard))
        connections = [_connected(stage.cluster.node(id).place.port + 1000) for _ in range(20)]
        try:
            await stage.sleep_units(units)
        finally:
            for each in connections:
                each.close()
            if process.poll() is None:
                resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (soft, hard))
            await _forgiven(stage, id)


async def wall_clock(stage: Stage, rng: random.Random) -> None:
    """Shift a node's wall clock, by ten seconds to a day in either direction."""
    jump = rng.choice(JUMPS_SECONDS)
    with stage.taken(rng) as id:
        stage.record("wall clock", f"the wall clock of {id} is set {jump:+.0f} s off")
        stage.cluster.set_clock(id, jump)


async def strangers(stage: Stage, rng: random.Random) -> None:
    """Open connections that send random bytes to a node's peer and client ports."""
    with stage.taken(rng) as id:
        stage.record("strangers", f"{STRANGERS} connections send random bytes to {id}")
        place = stage.cluster.node(id).place
        dialled = []
        for number in range(STRANGERS):
            each = _connected(place.port + 1000 * (number % 2))
            try:
                each.send(rng.randbytes(rng.randrange(1, STRANGE_BYTES)))
            except OSError:
                # The socket is not connected yet. It stays silent, which is also worth testing.
                pass
            dialled.append(each)
        await stage.sleep_units(3.0)
        for each in dialled:
            each.close()


def _connected(port: int) -> socket.socket:
    each = socket.socket()
    each.setblocking(False)
    each.connect_ex(("127.0.0.1", port))
    return each


async def transfer(stage: Stage, _rng: random.Random) -> None:
    """Ask the leader to transfer its leadership."""
    stage.record("transfer", "a leadership transfer is requested")
    await tried(stage.client.transfer_leadership(timeout=5.0))


async def all_started(stage: Stage, seconds: float) -> bool:
    """Start every node that is down, and return whether all of them answer within `seconds`.

    Nodes that have lost their data and not yet rejoined are left out.
    """
    ids = [id for id in stage.cluster.nodes if id not in stage.damaged]
    for id in ids:
        stage.start(id)
    return await stage.settled(ids, seconds)
