"""The invariants that every command must keep, checked from the rows before and after it.

Nothing here trusts the machine's indexes or its history.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from copy import deepcopy
from types import SimpleNamespace
from typing import Any

from raft.coordination import GONE, CoordinationMachine, Lease
from raft.coordination.machine.checks import decode
from raft.errors import CommandError

TABLES = ("keys", "leases", "places", "takers", "items", "timers", "finished", "notes", "history")


def rows_of(machine: CoordinationMachine) -> Any:
    state = machine._current
    numbers = [at for at, row in enumerate(state.history.rows, state.history.offset) if row]
    found = {"history": {number: state.history[number] for number in numbers}}
    for name in TABLES[:-1]:
        rows = getattr(state, name).rows
        found[name] = {key: rows.get(key) for key in {*rows._base, *rows.written} if key in rows}
    return SimpleNamespace(head=deepcopy(state.head), **found)


class Audit:
    """What the replicas of one cluster did, and which invariants are broken."""

    def __init__(self) -> None:
        self.broken: dict[str, str] = {}
        self.counts: Counter[str] = Counter()
        self.owners: Callable[[], list[Lease]] = list
        self.changes: list[tuple[int, dict[str, Any]]] = []
        self.done: set[int] = set()
        self.last: Any = None
        self._states: dict[int, Any] = {}
        self._tokens: dict[str, int] = {}
        self._released: set[str] = set()

    def expect(self, name: str, is_so: object, *facts: object) -> None:
        if not is_so:
            self.broken.setdefault(name, repr(facts))

    def machine(self) -> AuditedMachine:
        return AuditedMachine(self)

    def applied(self, index: int, step: Any) -> None:
        seen = repr(step.result), step.after
        if index in self._states:
            self.expect("same-everywhere", self._states[index] == seen, index, step.command)
            return
        self._states[index], self.last = seen, step.after
        verb = step.command[0]
        if isinstance(step.result, CommandError):
            self.counts[step.result.reason] += 1
            self.expect("refused-unchanged", step.before == step.after, step.command)
            frees = verb in ("renew", "release", "done", "delete", "end", "leave", "tick")
            self.expect("way-out-when-full", not frees or step.result.reason != "full", verb)
            return
        self.counts[verb] += 1
        for check in (self._locks, self._leases, self._items, self._timers, self._keys):
            check(step, step.before, step.after)

    def _locks(self, step: Any, before: Any, after: Any) -> None:
        shares: Counter[str] = Counter()
        for key, row in after.places.items():
            shares[row.name] += row.share if row.token else 0
            self.expect("one-holder", shares[row.name] <= row.size, row)
            self.expect("no-ghost", key not in self._released, row)
        for row in step.grants:
            self.counts["grant"] += 1
            least = self._tokens.get(row.name, 0) + (row.share == row.size)
            self.expect("token-grows", row.token >= least, row)
            self._tokens[row.name] = row.token
            self.expect("dead-not-granted", row.lease in after.leases, row)
            line = [each for each in after.places.values() if each.name == row.name]
            self.expect(
                "line-kept", all(each.token or each.asked > row.asked for each in line), row
            )
        if step.command[0] == "release":
            self._released.add(step.command[3].hex() + step.command[2])

    def _leases(self, step: Any, before: Any, after: Any) -> None:
        if step.command[0] in ("end", "revoke"):
            return
        for id in before.leases.keys() - after.leases.keys():
            self.counts["expiry"] += 1
            left = [lease.seconds_left for lease in self.owners() if lease.id == id]
            is_over = before.leases[id].due < after.head.time and max(left, default=0) <= 0
            self.expect("no-early-end", is_over, id, left)

    def _items(self, step: Any, before: Any, after: Any) -> None:
        operations = [(step.command, step.result)]
        if step.command[0] == "commit":
            chosen = step.command[2 if step.result[0] else 3]
            operations = list(zip(chosen, step.result[1], strict=True))
        removed = set()
        for (verb, *words), result in operations:
            if verb in ("done", "drop") and result:
                removed.add(words[1])
            if verb == "done" and result:
                is_own = before.items[words[1]].token == words[2]
                self.expect("done-once", is_own and words[1] not in self.done, words)
                self.done.add(words[1])
        self.expect("item-kept", before.items.keys() - after.items.keys() == removed, step.command)
        taken = [row.item for row in after.takers.values()]
        for id, row in after.items.items():
            self.expect("item-kept", taken.count(id) == (row.stage == "given"), row)
            self.expect("item-kept", id not in self.done, row)
            is_offered = row.stage in ("ready", "delayed")
            self.expect("attempts-end", row.attempt + is_offered <= row.attempts, row)
            if id in before.items and step.command[0] not in ("leave", "retry"):
                old = before.items[id]
                is_new = row.token not in (0, old.token)
                spent = row.attempt - old.attempt - is_new
                is_free = spent == -1 and row.token != old.token and was_unseen(before, old)
                self.expect("attempts-end", spent == 0 or is_free, old, row)

    def _timers(self, step: Any, before: Any, after: Any) -> None:
        if before.head.dated_at is not None:
            self.expect("date-never-back", after.head.date >= before.head.date, step.command)
        for name, row in after.timers.items():
            old = before.timers.get(name)
            if step.command[0] == "tick" and row.every and row.last != old.last:
                self.counts["run"] += 1
                is_planned = (row.last - row.at) % row.every == 0
                is_new = not any(first <= row.last <= last for first, last in old.spans)
                is_latest = row.last <= step.command[1] < row.last + row.every
                self.expect("timer-once", is_planned and is_latest and is_new, row)

    def _keys(self, step: Any, before: Any, after: Any) -> None:
        changed = dict.fromkeys(before.keys.keys() - after.keys.keys(), GONE)
        for key, row in after.keys.items():
            if row != before.keys.get(key):
                changed[key] = decode(row.value)
        if changed:
            self.changes.append((after.head.revision, changed))
        old, new = counted(before), counted(after)
        self.expect("bounded", new.items() <= step.used.items(), new, step.used)
        for name, count in new.items():
            self.expect("bounded", count <= max(old[name], after.head.limits[name]), name)

    def watched(self, name: str, prefix: str, span: tuple[int, int], received: list[Any]) -> None:
        """Compare (revision, items) of a watch with what changed within `span`."""
        true = {}
        for revision, changed in self.changes:
            items = {key: value for key, value in changed.items() if key.startswith(prefix)}
            if items and span[0] < revision <= span[1]:
                true[revision] = items
        self.counts["watched"] += len(received)
        self.expect(name, [revision for revision, _ in received] == list(true), span)
        for revision, items in received:
            self.expect("one-revision", dict(items) == true.get(revision, dict(items)), revision)


def was_unseen(rows: Any, item: Any) -> bool:
    """Return whether an item went to a worker that did not confirm it, or that was long silent."""
    taker = rows.takers.get(item.taker)
    heard = taker and max(taker.asked, rows.leases[taker.lease].heard)
    return bool(taker) and (taker.confirms or heard < item.lost)


def counted(rows: Any) -> dict[str, int]:
    valued = [*rows.keys.values(), *rows.places.values(), *rows.items.values()]
    size = sum(len(row.value) for row in valued) + sum(len(key.encode()) for key in rows.keys)
    counts = {name: len(getattr(rows, name)) for name in TABLES}
    size += sum(len(row.marks) + len(row.error.encode()) for row in rows.notes.values())
    del counts["finished"], counts["notes"]
    counts["places"] += counts.pop("takers")
    return counts | {"bytes": size + sum(len(row.operation) for row in rows.timers.values())}


class AuditedMachine(CoordinationMachine):
    """Reports to its audit each command, while its simulated process runs."""

    process: Any = SimpleNamespace(is_alive=True)

    def __init__(self, audit: Audit) -> None:
        super().__init__()
        self.audit = audit

    def awaits(self, query: Any) -> Any:
        self.audit.counts["looked"] += 1
        return super().awaits(query)

    def apply(self, command: Any, context: Any) -> Any:
        step = SimpleNamespace(command=command, before=rows_of(self), grants=[])
        state, places = self._state, self._state.places

        def put(key: str, row: Any) -> None:
            if row and row.token and not getattr(places.get(key), "token", 0):
                step.grants.append(row)
            type(places).put(places, key, row)

        def admit_first(line: Any) -> None:
            _, key = line.waiting[0]
            type(state).admit_first(state, line)
            step.grants.append(places[key])

        places.put, state.admit_first = put, admit_first
        try:
            step.result = super().apply(command, context)
            step.used = self.query(["usage"])["used"]
        except CommandError as error:
            step.result = error
        step.after = rows_of(self)
        if self.process.is_alive:
            self.audit.applied(context.index, step)
        if isinstance(step.result, CommandError):
            raise step.result
        return step.result
