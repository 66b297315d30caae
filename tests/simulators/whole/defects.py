"""Defects of a host that leave it a good follower, but would make it a bad leader.

They belong to the host, so they outlast its processes. Only worlds with priorities draw them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from tests.simulators.whole.host import CLIENT_PORT, PEER_PORT, Host

if TYPE_CHECKING:
    from tests.simulators.whole.world import World

CLOSED_PORT: Final = "closed client port"
DEFECTS: Final = (CLOSED_PORT, "wrong clock", "missed deploy", "stale address")
DAY_SECONDS: Final = 86_400.0


def set_defect(world: World, host: Host, kind: str, other: Host, is_present: bool) -> None:
    """Begin or end a defect of `host`. A stale address is one that `other` dials in vain."""
    match kind:
        case "closed client port":
            world.network.block(None, host.address, CLIENT_PORT, is_present)
        case "stale address":
            world.network.block(other.address, host.address, PEER_PORT, is_present)
        case "wrong clock":
            host.ahead_seconds = DAY_SECONDS * is_present
        case "missed deploy":
            host.has_missed_deploy = is_present
            if host.is_up:
                host.kill()
                host.start()
        case _:
            raise ValueError(f"no defect: {kind}")


def end_defects(world: World) -> None:
    """End all defects. A host with the former release is stopped, and the caller starts it."""
    world.network.blocked.clear()
    for host in world.hosts.values():
        if host.has_missed_deploy:
            host.kill()
        host.ahead_seconds, host.has_missed_deploy = 0.0, False
