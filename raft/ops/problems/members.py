"""Problems of members that are unreachable, refused, held or at another address."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from raft.ops.problems.integrity import diverged
from raft.ops.problems.kinds import Problem, check, check_running, declare
from raft.ops.problems.phrases import (
    LOST_MAJORITY,
    NEW_NODE,
    address,
    cluster_option,
    keys_option,
    names,
    rejoin_step,
    remaining_tolerance,
    remove_command,
    replace_command,
    start_command,
)
from raft.ops.problems.storage import damaged_database
from raft.ops.status.fields import Facts
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status
from raft.transport.endpoints import readable
from raft.transport.rejections import REJOIN, RejectionKind

RECOVERIES: Final = (RejectionKind.LEFT_BEHIND, RejectionKind.RECOVERED)
_START: Final = "start its service or application. If it is not embedded, you can run:"


@check
def _gone(status: Status) -> Iterator[Problem]:
    for member in (each for each in status.members if each.is_gone):
        id, others = member.id, remaining_tolerance(status)
        if member.state == "set-aside":
            yield diverged(status, id, member.diverged_index or 0, others)
        elif member.database_damaged:
            yield damaged_database(id, others)
        elif member.stale_node:
            yield must_join(status, id, member, others)
        elif member.refusal:
            yield refused(id, member, others)
        elif status.spare_voters >= 0 or member.failure:
            yield _unreachable(status, member)


UNREACHABLE: Final = declare("unreachable", "warning", 240, "{id} is unreachable")


def _unreachable(status: Status, member: MemberStatus) -> Problem:
    id = member.id
    start = f"If its process has exited, {_START}", start_command(status, id)
    reach = (
        "If it is running, check that the other nodes can connect to "
        f"{readable(member.peer_address)}."
    )
    if member.role == "voter":
        effect = remaining_tolerance(status)
        last = f"If its host or its disk is lost, start {NEW_NODE}", replace_command(status, id)
        # The voters that are up would tolerate more failures as a cluster of their own.
        if status.writes_work and (status.voters_up - 1) // 2 > status.spare_voters:
            say = "If it is permanently gone, remove it, so that a majority needs fewer nodes:"
            last = say, remove_command(status, id)
    elif member.role == "joining":
        effect = "It is being added, and other membership changes have to wait."
        last = "If it stays unreachable, the leader cancels the change automatically.", ""
    else:
        effect = "It is a learner, so writes do not depend on it."
        last = "If it is permanently gone, remove it:", remove_command(status, id)
    if failure := member.failure:
        again = f"Remove the cause, and {_START}", start_command(status, id)
        return UNREACHABLE.at(id, f"It has stopped: {failure} {effect}", again, last)
    return UNREACHABLE.at(id, effect, start, (reach, ""), last)


REFUSED: Final = declare("refused", "critical", 40, "{id} is refused by the cluster")


def refused(id: str, member: MemberStatus, others: str) -> Problem:
    """Return the problem of node `id`, given the refusal of the connection to `member`."""
    if "is denied by the access file" in member.refusal:
        remedy = "Remove that name from `denied` in the access files, or replace the node.", ""
    elif member.refusal_kind == RejectionKind.UNENCRYPTED:
        remedy = "Make a key, name it in its [encryption], and restart it:", "raft keys new FILE"
    elif member.refusal_kind == RejectionKind.TLS:
        say = (
            "Compare the nodes' certificates and CAs, and install valid ones; no restart is needed:"
        )
        remedy = say, "raft certs show FILE"
    else:
        remedy = (
            (
                "Correct the cause that the message names, and restart that node. "
                '"Troubleshooting" in the manual explains each message.'
            ),
            "",
        )
    return REFUSED.at(id, _refusal_text(member.refusal, others), remedy)


def must_join(status: Status, id: str, member: MemberStatus, others: str) -> Problem:
    """Return the problem of node `id`, which must join again according to `member`'s refusal."""
    # The remedy below replaces the one in the refusal, which may not be possible now.
    reason = re.sub(f"[:;] {REJOIN}$", "", member.refusal)
    endpoint = address(Status(members=[member])) if id == status.id else ""
    steps = [rejoin_step(status, id, endpoint)]
    if member.refusal_kind in RECOVERIES:
        return REFUSED.at(id, _refusal_text(reason, others), *steps)
    if id == status.id and not _may_have_majority(status):
        say = (
            "Too few voters seem to have their data, and then only `raft recover` helps "
            f"(see {LOST_MAJORITY}). If the others serve from old copies, back them up first, "
            "for their newer writes. Ask a node that has the data:"
        )
        steps = [(say, f"raft status --endpoint {endpoint}")]
    elif id == member.id and member.client_address:
        say = (
            "If it runs with an empty data directory and without [[members]], as a pod with a new "
            "volume does, one command lets it join again:"
        )
        addresses = map(readable, (member.peer_address, member.client_address))
        again = shlex.join(["raft", "member", "replace", id, id, *addresses])
        steps = [(say, again + cluster_option(status)), rejoin_step(status, id, when="Otherwise")]
    return REFUSED.at(id, _refusal_text(reason, others), *steps)


def _may_have_majority(status: Status) -> bool:
    """Return whether the voters that do not accept this node's wrong directory are a majority."""
    voters = [each for each in status.members if each.role == "voter"]
    return sum(not each.connected for each in voters) > len(voters) // 2


def wiped(id: str, refusal: str) -> Problem:
    """Return the problem of a refused node that knows no members, and so not if enough are left."""
    say = (
        "It must leave the cluster and join it again, which needs a majority of the voters. "
        "Any other member gives the steps:"
    )
    effect = _refusal_text(re.sub(f"[:;] {REJOIN}$", "", refusal), "")
    return REFUSED.at(id, effect, (say, "raft status --endpoint ADDRESS"))


def _refusal_text(reason: str, others: str) -> str:
    cause = re.sub("^refused( by the other side)?: ", "", reason)
    return f"It is running, but its connections are refused: {cause}. {others}".strip()


def left_behind(facts: Facts, recovered_facts: Facts) -> Problem:
    """Return the problem of a node that missed a recovery, given a status from after that."""
    status, recovered = Status.of(facts), Status.of(recovered_facts)
    if status.leader:
        return split(status, recovered.id)
    own = (each for each in recovered.members if each.id == recovered.id)
    member = replace(
        next(own, MemberStatus(id=recovered.id)),
        refusal=f"the cluster was recovered as {recovered.cluster_id} without it",
        refusal_kind=RejectionKind.LEFT_BEHIND,
    )
    return must_join(status, status.id, member, "")


SPLIT: Final = declare("split", "critical", 30, "{id} is serving as a second cluster")


def split(status: Status, recovered: str) -> Problem:
    """Return the problem of the node `recovered`, which serves beside the cluster of `status`."""
    id, backup = status.id, f"raft backup FILE -e ADDRESS{keys_option(status)}"
    return SPLIT.at(
        recovered,
        f"It was force-recovered while {id} and a majority kept running. Each side may have "
        "accepted writes that the other lacks.",
        ("Stop the clients, and take a backup of each side:", backup),
        (
            'Keep one side, and let the others join it again; see "Troubleshooting" in the manual.',
            "",
        ),
    )


HELD: Final = declare("held", "critical", 170, "{id} applies no entries: it runs with --hold")


@check_running
def _held(status: Status, member: MemberStatus) -> Iterator[Problem]:
    id = member.id
    if status.freshest(member).machine_held:
        start = "When `raft skip` is done, restart it without --hold:", start_command(status, id)
        yield HELD.at(
            id, "It serves no writes or reads until it is restarted without --hold.", start
        )


MOVED: Final = declare("moved", "warning", 260, "{id} is at an address that the log lacks")


@check_running
def _moved(_: Status, member: MemberStatus) -> Iterator[Problem]:
    id = member.id
    if addresses := member.unregistered_addresses:
        yield MOVED.at(
            id,
            "Clients and the other nodes look for it at its registered address, and may lose it.",
            ("If that is still right, as behind a proxy, put it into the node's [advertise].", ""),
            (
                "If it has moved, and is not a copy of a host that still runs, register that:",
                shlex.join(["raft", "member", "move", id, *map(readable, filter(None, addresses))]),
            ),
        )


NO_MARKER: Final = declare("no-marker", "warning", 264, "{id} could bootstrap a second cluster")


@check
def _bootstrap_marker(status: Status) -> Iterator[Problem]:
    if file := status.unguarded_file:
        yield NO_MARKER.at(
            status.id,
            f"{file} has [[members]], and the node cannot write its marker beside that file. If "
            "the nodes ever start without their data, they will form a new, empty cluster.",
            ("Delete [[members]] from the file of each node. No restart is needed.", ""),
        )


CLUSTER_NAME: Final = declare("cluster-name", "warning", 265, "{id} has another cluster name")


@check
def _cluster_names(status: Status) -> Iterator[Problem]:
    given = {each.id: each.cluster for each in status.running if each.cluster}
    counts = Counter(given.values())
    usual = max(counts, key=counts.__getitem__, default="")
    others = names([id for id in given if given[id] == usual]) if given else ""
    for id in (id for id in given if given[id] != usual):
        yield CLUSTER_NAME.at(
            id,
            f"Its file calls the cluster {given[id]}, but that of {others} calls it {usual}. So "
            "--cluster and the name in a backup depend on which node answers.",
            ("Write the same node.cluster into all files, and restart the changed nodes.", ""),
        )
    if status.former_cluster and given.get(status.id, usual) == usual:
        yield CLUSTER_NAME.at(
            status.id,
            f"Its file calls the cluster {status.cluster}, but its data was last used under the "
            f"name {status.former_cluster}.",
            ("If that is a mistake, correct node.cluster or node.data_directory.", ""),
            ("If you have renamed the cluster, restart the node once more to end this.", ""),
        )
