"""The phrases and commands that the remedies of several problems share.

The commands are meant to be copied into a shell, so names and addresses in them are quoted.
"""

from __future__ import annotations

from shlex import quote
from typing import Final

from raft.ops.status.node import Status
from raft.transport.endpoints import readable

LOST_MAJORITY: Final = '"When most nodes are permanently lost" in the manual'
LOST_HOSTS: Final = 'the steps for lost hosts under "Back up and restore" in the manual'
FINISH_SQLITE: Final = (
    'Finish the upgrade of SQLite by the steps of "Replicate a SQLite database" in the manual.'
)
NEW_NODE: Final = "a new node (raft init --join) to replace it:"
CLIENT_PORT_REMEDY: Final = (
    "Open the leader's client port in the firewall, or correct its address (raft member move)."
)
PEER_PORT_REMEDY: Final = (
    "Check the network and the firewall between the nodes' peer addresses. The logs say why "
    "connections fail."
)
RENEWAL: Final = (
    "Renew it where the CA is kept, and install the new file on the host; no restart is needed:",
    "raft certs renew DIRECTORY",
)


def names(ids: list[str], word: str = "and") -> str:
    """Return the ids as a list in a sentence."""
    return ids[0] if len(ids) == 1 else f"{', '.join(ids[:-1])} {word} {ids[-1]}"


def start_command(id: str) -> str:
    """Return the command that starts node `id`."""
    return f"twistd -n --pidfile= raft --config {quote(f'{id}.toml')}"


def address(status: Status, other_than: str = "") -> str:
    """Return a member's client address, quoted for a shell; running members are preferred."""
    members = sorted(status.members, key=lambda each: each.is_gone)
    found = (each.client_address for each in members if each.id != other_than)
    return quote(readable(next(filter(None, found), "ADDRESS")))


def join_command(status: Status, other_than: str = "", id: str = "new") -> str:
    """Return the command that lets node `id` join through a member `other_than` that one."""
    return f"raft join --config {quote(f'{id}.toml')} -e {address(status, other_than)}"


def replace_command(status: Status, id: str) -> str:
    """Return the command that lets a new node take the place of `id`."""
    return f"{join_command(status, id)} --replace {quote(id)}"


def remaining_tolerance(status: Status) -> str:
    """State how many more nodes may fail; empty if writes fail already."""
    if not status.writes_work:
        return ""
    voters = (each for each in status.members if each.role == "voter")
    full = sum(not each.is_gone and each.storage_full for each in voters)
    spare = status.spare_voters - full
    return (
        f"The cluster tolerates the failure of {spare} more."
        if spare > 0
        else "If one more node fails, writes stop."
    )
