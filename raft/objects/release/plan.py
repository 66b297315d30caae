"""The order of a deploy, and the verdict on it.

Nodes go first, unless older callers fail on new nodes and new callers work with the older ones.
Workers go with the callers, unless the nodes will enqueue jobs that only new workers can read
in full.

If calls or jobs would fail in any order, the plan has a *pause*: the older callers stop, and the
queues run empty, before the nodes are deployed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, Literal, TypeVar

from msgspec import Struct

from raft.objects.durable.migrations.due_migrations import held_fields
from raft.objects.release.changes import Changes, CodeChange, listed
from raft.objects.release.conditions import (
    EARLIER_JOBS,
    ROLLED_BACK,
    UNKNOWN_CONSTRAINTS,
    Condition,
)

_Key = TypeVar("_Key")
_WORDS: Final = "and", "or"


class Finding(Struct):
    """One change as it is reported. Only one that breaks something has a `remedy`.

    Attributes:
        stops_nodes: whether a node refuses to start on the data of the previous release.
        needs_pause: whether it breaks nothing if the plan's pause is kept.
    """

    name: str
    verdict: Literal["safe", "breaks", "accepted"]
    text: str
    remedy: str = ""
    stops_nodes: bool = False
    needs_pause: bool = False


class Report(Struct):
    """The result of a check.

    Attributes:
        ok: whether nothing breaks even without a pause, apart from what is accepted.
        verdict: whether the deploy is safe if the plan is followed.
        order: "nodes", "workers" and "callers", in the order of the `plan`.
        plan: its steps. There are none for code that a node would refuse.
        conditions: what the verdict assumes of the data and the callers, the gravest first.
        unused_accepts: the accepted names that break nothing.
    """

    ok: bool
    changes: list[Finding]
    conditions: list[str] = []
    order: list[str] = []
    plan: list[str] = []
    rollback: Literal["possible", "limited", "impossible"] = "possible"
    unused_accepts: list[str] = []
    verdict: Literal["safe", "safe-with-pause", "unsafe"] = "safe"

    def __post_init__(self) -> None:
        """Derive the verdict from the changes."""
        if breaking := [each for each in self.changes if each.verdict == "breaks"]:
            self.verdict = "safe-with-pause" if all(it.needs_pause for it in breaking) else "unsafe"


def report_on(changes: Changes, accepted: Collection[str] = ()) -> Report:
    """Choose the order, and judge each change in it."""
    found = [*changes.found.values()]
    nodes_can_wait = not any(it.fails_newer for it in found)
    needs = {each.workers for each in found}
    # While a queue must stay empty, new callers would fill it on the older nodes.
    must_drain = any(it.unread_jobs for it in found) or {"first", "last"} <= needs
    callers_first = nodes_can_wait and not must_drain and any(it.fails_older for it in found)
    # An older worker would run a job without its new fields, and report no error.
    prefers_workers = callers_first or (nodes_can_wait and bool(changes.ignored))
    workers_first = "first" in needs or (prefers_workers and "last" not in needs)
    order = ["callers", "nodes"] if callers_first else ["nodes", "callers"]
    if changes.old.queues or changes.new.queues:
        order.insert(0 if workers_first else order.index("nodes") + 1, "workers")
    findings = [_finding(each, order, changes, accepted) for each in found]
    unused = sorted({*accepted} - {each.name for each in findings if each.verdict == "accepted"})
    if any(each.stops_nodes and each.verdict == "breaks" for each in findings):
        return Report(False, findings, order=order, unused_accepts=unused)
    pending = [*_pending_work(changes)]
    is_limited = any(each.postponed for each in found)
    pause = " A rollback needs the same pause." * any(_pause(changes, order))
    switches = changes.new.version > changes.old.version
    return Report(
        all(each.verdict != "breaks" for each in findings),
        findings,
        [*_conditions(changes, order)],
        order,
        [*_steps(changes, order), _rollback(changes, is_limited, pending) + pause],
        "impossible" if switches else "limited" if is_limited or pending else "possible",
        unused,
    )


def _before_nodes(party: str, order: list[str]) -> bool:
    return party in order[: order.index("nodes")]


def _finding(
    change: CodeChange, order: list[str], changes: Changes, accepted: Collection[str]
) -> Finding:
    sentences, needs_pause = [*change.sentences], bool(change.unread_jobs)
    if change.fails_older:
        only = f", but only with {listed(change.failing_values, 'or')}" * bool(
            change.failing_values
        )
        calls = _calls(change.fails_older)
        sentences.append(f"On the new nodes, older callers can fail in {calls}{only}.")
        if _before_nodes("callers", order):
            sentences.append("So the callers go first.")
        else:
            needs_pause = True
            others = listed([it.name for it in changes.found.values() if it.fails_newer])
            if others and not change.fails_newer:
                sentences.append(
                    f"The callers cannot go first, because they need the new nodes for {others}."
                )
    elif change.fails_newer:
        sentences.append("New callers need the new nodes for it.")
    if change.workers == "first":
        sentences.append("Older workers cannot run such jobs.")
    elif change.workers == "last" and _before_nodes("workers", order):
        sentences.append("The workers must go first, and then cannot run such jobs.")
        needs_pause = True
    if not (change.breaks or needs_pause):
        return Finding(change.name, "safe", " ".join(sentences))
    verdict: Literal["accepted", "breaks"] = "accepted" if change.name in accepted else "breaks"
    text = " ".join(sentences)
    return Finding(change.name, verdict, text, change.remedy, change.stops_nodes, not change.breaks)


def _calls(methods: Collection[str], word: str = "and") -> str:
    return listed([f"{it}()" if it.isidentifier() else it for it in sorted(methods)], word)


def _grouped(pairs: Iterable[tuple[_Key, str]]) -> dict[_Key, list[str]]:
    found: dict[_Key, list[str]] = {}
    for key, subject in dict.fromkeys(pairs):
        found.setdefault(key, []).append(subject)
    return found


def _conditions(changes: Changes, order: list[str]) -> Iterator[str]:
    found = changes.found.values()
    subjects = _grouped(it for each in found for it in each.conditions)
    if changes.ignored and not _before_nodes("workers", order):
        subjects[Condition.IGNORED_IN_JOBS] = sorted(changes.ignored)
    if changes.new_values:
        subjects[Condition.NEVER_USED] = changes.new_values
    for condition in filter(subjects.__contains__, Condition):
        yield condition.value.format_map({it: listed(subjects[condition], it) for it in _WORDS})
    if refused := [each.name for each in found if each.stops_nodes]:
        yield (
            "The nodes have no data of the previous release. Otherwise the first node refuses to "
            f"start because of {listed(refused)}, whatever you accept here."
        )
    newer = {it for each in found for it in each.fails_newer}
    if newer and _before_nodes("workers", order):
        yield f"Until the nodes are deployed, no handler uses what is new in {_calls(newer)}."
    if changes.new_schedules and order[0] != "nodes":
        calls = _calls(changes.new_schedules, "or")
        yield f"Until the nodes are deployed, no caller calls {calls}."
    older = {it for each in found for it in each.fails_older}
    if older and "workers" in order[1:] and _before_nodes("callers", order):
        yield f"Older workers do not call {_calls(older)}."
    if changes.due:
        yield from _conditions_of_migration(changes)
    if changes.lacks_constraints:
        yield UNKNOWN_CONSTRAINTS
    if changes.edits_rows:
        yield ROLLED_BACK
    if changes.edits_jobs:
        yield EARLIER_JOBS


def _conditions_of_migration(changes: Changes) -> Iterator[str]:
    yield (
        "The migration succeeds, and ends within the callers' timeout, which is 3 s by default. "
        "All commands wait while it runs. The rehearsal shows how long that takes. If it "
        "changes what a value or key means, no older caller, timer or job stores or has the former."
    )
    unfit = [each for each in changes.served.fields if each.problem]
    if held := {each.name for each in (*held_fields(changes.served, changes.due.values()), *unfit)}:
        # No setting lets a call use rows that this code cannot read.
        other = (
            "" if unfit else ", or use keep_serving=True if the migration only fills a new field"
        )
        yield (
            "The last voter's restart, `raft upgrade finalize` and the migration together end "
            f"within that timeout too. Otherwise calls that use {listed(sorted(held), 'or')} fail "
            "with stored-types, and change nothing. To avoid that, give those callers a longer "
            f"timeout{other}. A command of an asynchronous proxy still fails once it has held up "
            "other commands of its client for 10 s."
        )


def _pause(changes: Changes, order: list[str]) -> Iterator[str]:
    """Yield the first steps of a deploy in which calls or jobs would otherwise fail."""
    found = changes.found.values()
    jobs = {it for each in found for it in each.unread_jobs}
    if _before_nodes("workers", order):
        jobs |= {each.wait for each in found if each.workers == "last"}
    if jobs:
        yield (
            f"Stop the callers, and wait until {_are_gone(jobs)}. No timer or worker may enqueue "
            "such a job until the nodes and the workers are deployed."
        )
    older = {it for each in found for it in each.fails_older}
    if older and not _before_nodes("callers", order):
        yield (
            f"Stop the callers and workers that use {_calls(older, 'or')}. They stay stopped until "
            "you deploy them."
        )


def _are_gone(jobs: Iterable[tuple[str, str]]) -> str:
    return listed([f"the queue {queue!r} has no {name}" for queue, name in sorted(jobs)])


def _steps(changes: Changes, order: list[str]) -> Iterator[str]:
    found = changes.found.values()
    yield from _pause(changes, order)
    for party in order:
        if party == "nodes":
            yield from _steps_of_nodes(changes)
        elif party == "workers" and (waits := [it.wait for it in found if it.workers == "last"]):
            is_first, empty = _before_nodes(party, order), _are_gone(waits)
            yield "Deploy the workers." if is_first else f"When {empty}, deploy the workers."
        else:
            yield f"Deploy the {party}."
    if places := _grouped(it for each in found for it in each.postponed):
        later = [f"{action} in {listed(each)}" for action, each in places.items()]
        yield (
            "Wait until nothing runs the previous release, and `raft status` shows no callers of "
            f"another release. Only then {'; '.join(later)}. If this code does that at once, move "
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


def _pending_work(changes: Changes) -> Iterator[str]:
    """Yield what must be true before a rollback, because timers and jobs outlive their release."""
    if commands := changes.new_commands | changes.new_arguments:
        which = " that the new release has started" if changes.new_arguments else ""
        yield f"no pending timer or pass{which} calls {_calls(commands, 'or')}"
    for queue, jobs in changes.new_jobs.items():
        yield f"the queue {queue!r} has no {listed(sorted(jobs), 'or')}"


def _rollback(changes: Changes, is_limited: bool, pending: list[str]) -> str:
    switches = changes.new.version > changes.old.version
    when = " until the switch" if switches else "" if is_limited or pending else " at any time"
    once = f", once {', and '.join(pending)}" if pending else ""
    sentences = [f"You can roll back{when}, in reverse order{once}."]
    if changes.new_schedules:
        sentences.append("The timer of a new schedule ends by itself.")
    if changes.ignored:
        sentences.append(f"Older workers ignore {listed(sorted(changes.ignored))} in pending jobs.")
    if switches:
        sentences.append("After the switch, you cannot.")
    elif is_limited:
        if resets := sorted({it for each in changes.found.values() for it in each.resets}):
            sentences.append(f"Older callers can then reset {listed(resets)}.")
        sentences.append("The older code can fail at the new values that you have stored.")
        if changes.widened:
            sentences.append("Even after a rollback, later releases must keep the wider types.")
    elif fields := sorted(each for each in changes.new_fields if "." in each):
        sentences.append(f"An older command fails if it would drop a value of {listed(fields)}.")
    return " ".join(sentences)
