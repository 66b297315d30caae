"""Corrections of the nodes' problems by a client, which has asked all of them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from raft.ops.problems.availability import OUTAGE, feasible
from raft.ops.problems.certificates import AUTHORITY, ROTATION, expired_certificate
from raft.ops.problems.kinds import Problem, declare
from raft.ops.problems.phrases import CLIENT_PORT_REMEDY, PEER_PORT_REMEDY, RENEWAL, names

CUT_OFF: Final = declare(
    "cut-off", "warning", 250, "{id} is running, but the other nodes cannot reach it"
)


def seen_from_outside(
    found: list[Problem],
    answered: Collection[str],
    errors: Mapping[str, str],
    leaders: Collection[str] = (),
    expired: Collection[str] = (),
    untrusted: Collection[str] = (),
) -> list[Problem]:
    """Refine the nodes' problems with what a client has learned by querying every node.

    Args:
        found: the problems that the nodes reported.
        answered: the nodes that answered the client, and are therefore running.
        errors: for each member that did not answer, the reason.
        leaders: the nodes that followers report as their leader, if no leader answered.
        expired: the nodes whose certificate the client has found to be expired.
        untrusted: the nodes whose certificate is from a CA that the client does not trust.
    """
    excluding = ("refused", "diverged", "damaged-database")
    refused = {each["node"] for each in found if each["kind"] in excluding}
    corrected = []
    for each in found:
        kind, id = each["kind"], each["node"]
        if kind in ("unreachable", "no-cluster") and id in refused:
            continue
        if kind == "unreachable" and id in answered:
            corrected.append(CUT_OFF.at(id, each["effect"], (PEER_PORT_REMEDY, "")))
        elif kind == "no-majority":
            corrected.append({**each, "remedy": _to_regain_majority(each, found, answered)})
        else:
            corrected.append(each)
    explained = {id for each in found for id in (each["node"], *each.get("missing", ()))}
    for id, error in errors.items():
        if id in leaders:
            effect = f"{id} is the leader, but this command cannot reach it: {error}."
            again = (
                "If it is stopped or busy, the others elect a new leader; run this command again.",
                "",
            )
            remedy = RENEWAL if id in expired else (CLIENT_PORT_REMEDY, "")
            remedy = ROTATION if id in untrusted else remedy
            is_slow = any((each["kind"], each["node"]) == ("slow-call", id) for each in found)
            wait = [("If it is in a slow call, such as a version switch, wait for its end.", "")]
            steps = [*wait, remedy, again] if is_slow else [remedy, again]
            corrected.insert(0, OUTAGE.at(id, effect, *steps))
        elif id in expired and id not in explained:
            corrected.append(expired_certificate(id))
        elif id in untrusted and id not in explained:
            effect = "This command trusts the other nodes' certificates, but not its one."
            corrected.append(AUTHORITY.at(id, effect, ROTATION))
    return feasible(corrected)


def _to_regain_majority(
    problem: Problem, found: list[Problem], answered: Collection[str]
) -> list[dict[str, str]]:
    """Return the remedy for a missing majority, given the other problems and the running nodes."""
    damaged = sorted(each["node"] for each in found if each["kind"] == "damaged-database")
    empty = {each["node"] for each in found if each["kind"] == "no-cluster"}
    missing, remedy = set(problem.get("missing") or "?"), list(problem["remedy"])
    if missing <= set(damaged):
        remedy = []
    elif missing <= set(answered) - empty:
        remedy = [{"say": f"These nodes are running. {PEER_PORT_REMEDY}", "run": ""}]
    if damaged:
        say = f"First repair the damaged database of {names(damaged)}, which loses no write."
        remedy.insert(0, {"say": say, "run": ""})
    return remedy
