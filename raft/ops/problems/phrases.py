"""The phrases and commands that the remedies of several problems share.

The commands are meant to be copied into a shell, so names and addresses in them are quoted.
"""

from __future__ import annotations

import os
from shlex import quote
from typing import Final

from raft.ops.status.node import Status
from raft.transport.endpoints import readable

LOST_MAJORITY: Final = '"When most nodes are permanently lost" in the manual'
LOST_HOSTS: Final = 'the steps for lost hosts under "Back up and restore" in the manual'
FINISH_SQLITE: Final = (
    'Finish the upgrade of SQLite by the steps of "Replicate a SQLite database" in the manual.'
)
NEW_FILE: Final = "new.toml"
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


def config_path(status: Status, id: str) -> str:
    """Return the probable path of the configuration file of node `id`.

    A node knows only its own path. If that is named after the node, the others' probably are too.
    """
    directory, name = os.path.split(status.config_file)
    if id == status.id and name:
        return status.config_file
    return os.path.join(directory if name == f"{status.id}.toml" else "", f"{id}.toml")


def start_command(status: Status, id: str) -> str:
    """Return the command that starts node `id`."""
    return f"twistd -n --pidfile= raft --config {quote(config_path(status, id))}"


def cluster_option(status: Status) -> str:
    """Return the option without which a destructive command refuses a saved context."""
    name = status.cluster or status.cluster_id
    return f" --cluster {quote(name)}" if name else ""


def is_encrypted(status: Status) -> bool:
    """Return whether any member encrypts its data."""
    return bool(status.encryption_key) or any(each.encrypts for each in status.members)


def keys_option(status: Status) -> str:
    """Return the option that a backup or a restore needs if the cluster encrypts its data."""
    return " --encryption-keys KEYS" if is_encrypted(status) else ""


def remove_command(status: Status, id: str) -> str:
    """Return the command that removes the member `id`."""
    return f"raft member remove {quote(id)}{cluster_option(status)}"


def rejoin_step(status: Status, id: str, endpoint: str = "", when: str = "") -> tuple[str, str]:
    """Return the step that lets node `id` join again. `when` begins its sentence."""
    say = (
        "stop it, delete any [[members]] from its file, and let it join again. Run this on its "
        "host; it keeps the old data directory under another name:"
    )
    options = f"--config {quote(config_path(status, id))} -e {endpoint or address(status, id)}"
    command = f"raft rejoin {options}{cluster_option(status)}"
    return f"{when} {say}" if when else say[0].upper() + say[1:], command


def address(status: Status, other_than: str = "") -> str:
    """Return a member's client address, quoted for a shell; running members are preferred."""
    members = sorted(status.members, key=lambda each: each.is_gone)
    found = (each.client_address for each in members if each.id != other_than)
    return quote(readable(next(filter(None, found), "ADDRESS")))


def join_command(status: Status, other_than: str = "", file: str = NEW_FILE) -> str:
    """Return the command that lets the node of `file` join through a member `other_than` one."""
    return f"raft join --config {quote(file)} -e {address(status, other_than)}"


def replace_command(status: Status, id: str) -> str:
    """Return the command that lets a new node take the place of `id`."""
    return f"{join_command(status, id)} --replace {quote(id)}{cluster_option(status)}"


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
