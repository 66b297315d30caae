"""The order of a deploy, and the verdict on it.

Nodes go first, unless older callers fail on new nodes and new callers work with the older ones.
Workers go with the callers, unless the nodes will enqueue jobs that only new workers can read.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Literal

from msgspec import Struct

from raft.objects.durable.migrations.due_migrations import held_fields
from raft.tools.release.changes import Change, Changes, listed


class Finding(Struct):
    """One change as it is reported. Only one that breaks something has a `remedy`."""

    name: str
    verdict: Literal["safe", "breaks", "accepted"]
    text: str
    remedy: str = ""


class Report(Struct):
    """The result of a check.

    Attributes:
        order: "nodes", "workers" and "callers", in the order of the `plan`.
        conditions: what the verdict assumes of the data and the callers.
        unused_accepts: the accepted names that break nothing.
    """

    ok: bool
    changes: list[Finding]
    conditions: list[str] = []
    order: list[str] = []
    plan: list[str] = []
    rollback: Literal["possible", "limited", "impossible"] = "possible"
    unused_accepts: list[str] = []


def report_on(changes: Changes, accepted: Collection[str] = ()) -> Report:
    """Choose the order, and judge each change in it."""
    found = [*changes.found.values()]
    callers_first = any(it.fails_older for it in found) and not any(it.fails_newer for it in found)
    needs = {each.workers for each in found}
    workers_first = "first" in needs or (callers_first and "last" not in needs)
    order = ["callers", "nodes"] if callers_first else ["nodes", "callers"]
    if changes.old.queues or changes.new.queues:
        order.insert(0 if workers_first else order.index("nodes") + 1, "workers")
    findings = [_finding(each, order, bool(changes.due), accepted) for each in found]
    is_limited = any(each.wait and each.workers != "last" for each in found)
    switches = changes.new.version > changes.old.version
    return Report(
        all(each.verdict != "breaks" for each in findings),
        findings,
        [*dict.fromkeys(_conditions(changes, order))],
        order,
        [*_steps(changes, order), _rollback(changes, is_limited)],
        "impossible" if switches else "limited" if is_limited else "possible",
        sorted({*accepted} - {each.name for each in findings if each.verdict == "accepted"}),
    )


def _before_nodes(party: str, order: list[str]) -> bool:
    return party in order[: order.index("nodes")]


def _finding(
    change: Change, order: list[str], migrates: bool, accepted: Collection[str]
) -> Finding:
    sentences, breaks = [*change.sentences], change.breaks
    if change.fails_older:
        start = "From the switch on, older" if migrates else "On the new nodes, older"
        sentences.append(f"{start} callers fail in {_calls(change.fails_older)}.")
        if _before_nodes("callers", order):
            sentences.append("So the callers go first.")
        else:
            breaks = True
            if not change.fails_newer:
                sentences.append("The callers cannot go first, because of other changes.")
    elif change.fails_newer:
        sentences.append("New callers need the new nodes for it.")
    if change.workers == "first":
        sentences.append("Older workers cannot run such jobs.")
    elif change.workers == "last" and _before_nodes("workers", order):
        sentences.append("The workers must go first, and then cannot run such jobs.")
        breaks = True
    if not breaks:
        return Finding(change.name, "safe", " ".join(sentences))
    verdict: Literal["accepted", "breaks"] = "accepted" if change.name in accepted else "breaks"
    return Finding(change.name, verdict, " ".join(sentences), change.remedy)


def _calls(methods: Collection[str]) -> str:
    return listed([f"{each}()" if each.isidentifier() else each for each in sorted(methods)])


def _conditions(changes: Changes, order: list[str]) -> Iterator[str]:
    found = changes.found.values()
    yield from (it for each in found for it in each.conditions)
    if changes.new_fields:
        yield (
            f"If an earlier release had {' or '.join(sorted(changes.new_fields))}, it had the same "
            "type and default. Otherwise the first node refuses to start, and nothing changes."
        )
    newer = {it for each in found for it in each.fails_newer}
    if newer and _before_nodes("workers", order):
        yield f"Until the nodes are deployed, no handler uses what is new in {_calls(newer)}."
    older = {it for each in found for it in each.fails_older}
    if older and "workers" in order[1:] and _before_nodes("callers", order):
        yield f"Older workers do not call {_calls(older)}."
    if changes.due:
        held = sorted(each.name for each in held_fields(changes.served, changes.due.values()))
        waiting = (
            f"Calls that use {listed(held)} wait from the last voter's stop, and all"
            if held
            else "All"
        )
        yield (
            f"The migration succeeds, and ends within the callers' timeout. {waiting} commands "
            "wait while it runs. The rehearsal shows how long that takes."
        )


def _steps(changes: Changes, order: list[str]) -> Iterator[str]:
    found = changes.found.values()
    for party in order:
        if party == "nodes":
            yield from _steps_of_nodes(changes)
        elif party == "workers" and (waits := [it.wait for it in found if it.workers == "last"]):
            is_first = _before_nodes(party, order)
            yield (
                "Deploy the workers." if is_first else f"When {listed(waits)}, deploy the workers."
            )
        else:
            yield f"Deploy the {party}."
    if waits := [each.wait for each in found if each.wait and each.workers != "last"]:
        yield (
            "Wait until nothing runs the previous release, and `raft status` shows no callers of "
            f"another release. Only then {'; '.join(waits)}. If this code does that at once, move "
            "that part to the next release."
        )


def _steps_of_nodes(changes: Changes) -> Iterator[str]:
    if changes.due:
        yield "Deploy one node, and wait until `raft status` says that its rehearsal has succeeded."
        yield "Deploy the other nodes one at a time, and a voter last."
    else:
        yield "Deploy the nodes, one at a time."
    if changes.new.version > changes.old.version:
        yield (
            f"Switch to version {changes.new.version} at once, with `raft upgrade finalize`. With "
            "automatic upgrades, that happens when the last node is back."
        )


def _rollback(changes: Changes, is_limited: bool) -> str:
    if changes.new.version > changes.old.version:
        return "You can roll back until the switch, in reverse order. After it, you cannot."
    if is_limited:
        return "You can roll back, in reverse order. But the older code can fail at those values."
    text = "You can roll back at any time, in reverse order."
    if fields := sorted(each for each in changes.new_fields if "." in each):
        return (
            f"{text} An older command then fails only if it would drop a value of {listed(fields)}."
        )
    return text
