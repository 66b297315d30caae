"""Problems of the cluster as a whole: its majority, its leader, and outages."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import Final

from raft.ops.problems.kinds import Problem, check, declare
from raft.ops.problems.phrases import (
    CLIENT_PORT_REMEDY,
    LOST_MAJORITY,
    RENEWAL,
    address,
    join_command,
    names,
    start_command,
)
from raft.ops.status.node import Status

_SKIP: Final = '"Skip a command at which all nodes stop" in the manual'
_OUTAGE_REMEDIES: Final = {
    "client-port": (CLIENT_PORT_REMEDY, ""),
    "slow": ("Check the disks and the load of those hosts, and the nodes' logs:", "iostat -x 1"),
    "expired": RENEWAL,
    "engine": (
        (
            "Wait for the switch, or start the node that is named. If that node is lost, restart "
            "the leader with allow_other_sqlite = true under [node]."
        ),
        "",
    ),
    "held": ("When `raft skip` is done, start the nodes without --hold.", ""),
}
"""The remedy for each kind of outage that is not caused by the members."""
OUTAGE: Final = declare("outage", "critical", 50, "Writes and reads fail")
NO_WRITES: Final = declare("no-writes", "critical", 60, "Writes fail; reads work")
NO_SPARE: Final = declare("no-spare", "warning", 620, "The cluster tolerates no node failure")
NO_MAJORITY: Final = declare("no-majority", "critical", 10, "Writes and reads have stopped")


@check
def _availability(status: Status) -> Iterator[Problem]:
    if status.spare_voters < 0:
        yield _no_majority(status)
    elif not status.leader:
        yield _leaderless(status)
    elif outage := status.outage:
        kind = NO_WRITES if status.reads_work else OUTAGE
        remedy = _OUTAGE_REMEDIES.get(outage["kind"]) or (_members_remedy(status), "")
        yield kind.at("", f"The cause: {outage['cause']}.", remedy)
    elif status.voters == 2:
        yield NO_SPARE.at(
            "",
            "Both voters are needed: if one stops, writes and reads stop.",
            _third_voter(status),
        )
    elif status.voters == 1 and status.recovered and len(status.recovered["previous_members"]) > 1:
        yield NO_SPARE.at(
            "",
            f"The recovery has left one voter, {status.leader}: if it stops, writes and reads "
            "stop, and if its disk is lost, so is the data.",
            (
                "Start two more nodes with empty data directories, and let each join:",
                join_command(status),
            ),
        )


def _no_majority(status: Status) -> Problem:
    id, needed = status.id, -status.spare_voters
    away = [each for each in status.members if each.role == "voter" and each.is_gone]
    gone = [each.id for each in away] or ["a voter that is being removed"]
    lost = [each.id for each in away if each.state == "set-aside" or each.stale_node]
    missing = [each for each in gone if each not in lost]
    recovery, command = _recovery(status)
    if lost and len(missing) < needed:
        missing = []
        say = f"Unless {names(lost, 'or')} can run with the right data directory, {recovery}"
        remedy = [(say, command)]
    else:
        which = names(missing, "or") if needed == 1 else f"{needed} of {names(missing)}"
        start = start_command(status, missing[0]) if away else ""
        is_durable = status.unusable_fields is not None
        symptom = "does not return" if is_durable else "fails at an entry or does not return"
        stuck = "restart them" if is_durable else f"use `raft skip`; see {_SKIP}"
        remedy = [
            (f"Start {which} again, with the data directory as it is:", start),
            (f"If they are running, check the network: they may be serving without {id}.", ""),
            (f"If their logs report a call that {symptom}, {stuck}.", ""),
            (f"Only if their disks are permanently lost: {recovery}", command),
        ]
    effect = (
        f"No quorum: {id} cannot reach a majority, because {names(gone)} "
        f"{'is' if len(gone) == 1 else 'are'} missing."
    )
    return {**NO_MAJORITY.at("", effect, *remedy), "missing": missing}


def _recovery(status: Status) -> tuple[str, str]:
    """Return the first step of a recovery. No node is named while another may have more entries."""
    id, directory = status.id, quote(status.data_directory)
    others = [each for each in status.members if each.id != id]
    if status.needed_keys:
        keys = f"--config {quote(status.config_file)}" if status.config_file else ""
        directory = f"{keys or '--encryption-keys KEYS'} {directory}"
    if status.directory_lost:
        return f"put back the directory of {id}, or restore a backup into a new cluster.", ""
    # Beyond three members, a second one can survive without being enough for a majority.
    if len(others) > 2 or any(not each.is_gone or each.role != "voter" for each in others):
        say = (
            f"read {LOST_MAJORITY}, and stop all nodes. Only the survivor with the most "
            f"recent log may be recovered, so compare them, each on its host; for {id}:"
        )
        return say, f"raft recover --survey {directory}"
    say = f"read {LOST_MAJORITY}, stop {id}, and preview a recovery:"
    return say, f"raft recover --dry-run {directory}"


ELECTION: Final = declare("election", "warning", 230, "No leader: an election is in progress")


def _leaderless(status: Status) -> Problem:
    """Return the problem of a majority without a leader. A node under repair cannot be elected."""
    voters = [each for each in status.members if each.role == "voter"]
    gone = [each.id for each in voters if each.is_gone]
    running = [each for each in voters if not each.is_gone]
    repairing = [each.id for each in running if each.log_repairing]
    steps = []
    if repairing and gone:
        say = f"Start {names(gone)}, which may have the entries that {names(repairing)} lost:"
        steps.append((say, start_command(status, gone[0])))
    if repairing and len(repairing) == len(running):
        effect = (
            f"No leader can be elected: the logs of {names(repairing)} are under repair, and only "
            "a leader with the lost entries can end that."
        )
        last = f"If no voter has those entries, read {LOST_MAJORITY}, or restore a backup."
        return OUTAGE.at("", effect, *steps, (last, ""))
    ask = f"raft status --endpoint {address(status)}"
    return ELECTION.at(
        "",
        f"Writes and reads are waiting for a leader. {status.id} reports: "
        f"{status.leaderless_reason}.",
        *steps,
        ("Wait. If it lasts longer than 10 s, check the status of all nodes:", ask),
    )


def _members_remedy(status: Status) -> str:
    if status.directory_lost or any(each.directory_lost for each in status.members):
        return "Follow the steps for each node below."
    if status.storage_full or any(each.is_gone or each.storage_full for each in status.members):
        return "Follow the steps for each node below. Writes then resume automatically."
    return "Run the same release of the state machine on all members."


def _third_voter(status: Status) -> tuple[str, str]:
    for each in status.members:
        if each.state == "learner":
            say = f"Give the learner {each.id} a vote, or let a third node join:"
            return say, f"raft member promote {quote(each.id)} -e {address(status)}"
    return "Start a third node, and let it join:", join_command(status)


_CHANGES: Final = ("raft member", "raft join", "raft rejoin")
_JOINS: Final = ("raft member replace", "raft join", "raft rejoin")
_BEFORE_A_DISPUTE: Final = frozenset(
    """no-majority split outage no-writes refused failed directory-lost disk-full damaged-log
    damaged-database held expired unreachable cut-off engine-paused behind""".split()
)
"""What keeps a member from catching up. Once it has, its data may end a dispute without a loss."""


def feasible(found: list[Problem], status: Status | None = None) -> list[Problem]:
    """Return the problems without the commands that would fail, or do harm, at present.

    The order stays, except that critical problems come first, and that a problem without a command
    left goes behind the others of its level. It gets the key `postponed`. During a dispute,
    whatever keeps a member from catching up comes first of all.
    """
    kinds = {each["kind"] for each in found}
    if "no-majority" in kinds:
        say = "Members cannot change without a majority. Regain it first"
        found = _postponed(found, _CHANGES, say)
    elif "disputed" in kinds:
        say = "A change of members could give a majority to the wrong data. End the dispute first"
        found = _postponed(found, _CHANGES, say)
    elif _stores_no_change(kinds, status):
        say = "Members cannot change while writes fail. Solve the other problems first"
        found = _postponed(found, _CHANGES, say)
    elif status is not None and (status.target or status.joint):
        say = "A membership change is in progress, and no other can begin. Wait for its end"
        found = _postponed(found, _CHANGES, say)
    elif "moved" in kinds:
        say = "No node can join while the log lacks a member's address. Register it first"
        found = _postponed(found, _JOINS, say)
    elif status is not None and any(
        it.log_damaged for it in status.running if it.id == status.leader
    ):
        say = "A new member would need the leader's log, which is damaged. Solve that first"
        found = _postponed(found, _JOINS, say)
    if status is not None and status.receiving_backup:
        say = "A restore is in progress, so no snapshot or backup can be taken. Wait for its end"
        found = _postponed(found, ("raft snapshot", "raft backup", "raft restore"), say)
    found = sorted(found, key=lambda each: (each["level"] != "critical", "postponed" in each))
    return sorted(found, key=_can_wait) if "disputed" in kinds else found


def _can_wait(problem: Problem) -> bool:
    """Return whether solving `problem` cannot end a dispute."""
    # A directory that was only moved can be put back, which takes no command.
    is_postponed = "postponed" in problem and problem["kind"] != "directory-lost"
    return is_postponed or problem["kind"] not in _BEFORE_A_DISPUTE


def _stores_no_change(kinds: set[str], status: Status | None) -> bool:
    """Return whether too few voters can store an entry, or the leader applies none."""
    if status is None:
        return "no-writes" in kinds and bool(kinds & {"disk-full", "directory-lost"})
    voters = [each for each in status.running if each.role == "voter"]
    full_count = sum(status.freshest(each).storage_full for each in voters)
    is_held = any(it.id == status.leader and status.freshest(it).machine_held for it in voters)
    return is_held or full_count > status.spare_voters


def _postponed(found: list[Problem], commands: tuple[str, ...], say: str) -> list[Problem]:
    """Replace the steps that run one of `commands` with a step that says why they must wait."""
    later = {"say": f"{say}, and check the status again.", "run": ""}

    def without(problem: Problem) -> Problem:
        kept = [each for each in problem["remedy"] if not each["run"].startswith(commands)]
        if kept == problem["remedy"]:
            return problem
        # A problem with a command that still works, such as a start, need not wait.
        mark = {} if any(each["run"] for each in kept) else {"postponed": True}
        return {**problem, "remedy": [*kept, later], **mark}

    return list(map(without, found))
