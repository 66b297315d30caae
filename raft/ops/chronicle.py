"""The data of the status page: the current state, and the events of the last hour.

Events are derived by comparing each status with the previous one. They do not survive a restart.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import count
from typing import Any, Final

from attrs import Factory, define

from raft.ops.problems import describe_call, problems, summary, verdict
from raft.ops.status.fields import Facts
from raft.ops.status.node import APPLICATION_LISTS

EVENT_SECONDS: Final = 3600.0
MOST_EVENTS: Final = 500
SAMPLES: Final = 300
LOAD_KEYS: Final = (
    *("writes_per_second", "write_p50_seconds", "write_p99_seconds", "sync_p99_seconds"),
    "uncommitted_bytes",
)
TEXTS: Final = {
    "leads": ("note", "{id} elected leader, term {term}"),
    "leaderless": ("critical", "No leader"),
    "unreachable": ("warning", "{id} unreachable"),
    "set-aside": ("critical", "{id} excluded: its state has diverged"),
    "slow-disk": ("warning", "{id} disk slow"),
    "slow-reactor": ("warning", "{id} process slow"),
    "slow-call": ("note", "{id} state machine slow"),
    "joined": ("note", "{id} joined the cluster"),
    "removed": ("note", "{id} removed from the cluster"),
}
"""The level and the message template of each kind of event."""

Condition = tuple[str, str, int]
"""An ongoing condition: its kind, its node, and the term if the condition is a leadership."""
LEADERLESS: Final = ("leaderless", "", 0)
Message = dict[str, Any]


@define(eq=False)
class Chronicle:
    """Turns one node's statuses into the messages of `/events`; times are Unix seconds.

    Attributes:
        since: when recording began.
        state: the latest `state` message.
    """

    since: float
    state: Message = Factory(dict)
    _events: list[Message] = Factory(list)
    _samples: deque[Message] = Factory(lambda: deque(maxlen=SAMPLES))
    _lasting: dict[Condition, Message] = Factory(dict)
    _numbers: Iterator[int] = Factory(count)
    _members: list[Message] = Factory(list)
    _ids: set[str] = Factory(set)
    _slow_calls: dict[str, Message | None] = Factory(dict)
    _has_begun: bool = False

    def history(self) -> Message:
        """Return the `history` message, which a page receives when it connects."""
        return {"since": self.since, "samples": list(self._samples), "events": self._events}

    def take(self, status: Facts, now: float) -> list[Message]:
        """Update the state from `status`, and return the events that have begun or ended.

        This also adds a load sample, at most about once a second, and drops old events.
        """
        role = _role(status)
        is_member = role not in ("removed", "set-aside", "stopped", "waiting")
        self._members = status.get("members", self._members)
        if not is_member:
            own = {status["id"]: "set-aside"} if role == "set-aside" else {}
            self._members = [_unknown(each, own.get(each["id"])) for each in self._members]
        leader = status["leader"] if is_member else ""
        conditions = list(_conditions(self._members))
        # A node that has just started has not heard from the leader yet, which does not count as a
        # period without a leader.
        knows = all(each["state"] != "unknown" for each in self._members)
        self._has_begun |= bool(leader) or (is_member and knows and now > self.since + 2)
        lead = ("leads", leader, status["term"]) if leader else LEADERLESS
        if is_member and self._has_begun:
            conditions.append(lead)
        changed = (
            self._lose_leader(lead, now - status.get("leaderless_seconds", 0)) if is_member else []
        )
        changed += self._update_conditions(conditions, now)
        changed += self._update_slow_calls(now)
        if not status.get("unready") or role == "removed":
            changed += self._update_members(now)
        self.state = self._state(status, now) | {"role": role, "leader": leader}
        self.state["leader_since"] = self._began(lead)
        if self._samples and now - self._samples[-1]["at"] > 2:
            # An idle node is not sampled, so its previous values held until a moment ago.
            self._samples.append({**self._samples[-1], "at": now - 1})
        if not self._samples or now - self._samples[-1]["at"] > 0.9:
            self._samples.append(self.state["load"])
        self._forget(now)
        return changed

    def _lose_leader(self, lead: Condition, at: float) -> list[Message]:
        """If the recorded leadership is not `lead`, end it and begin a leaderless period at `at`.

        This is done even if no status without a leader was seen. Returns the two events, or an
        empty list.
        """
        old = next((each for each in self._lasting if each[0] == "leads" and each != lead), None)
        if old is None:
            return []
        ended = self._lasting.pop(old)
        ended["until"] = max(at, ended["at"])
        self._lasting[LEADERLESS] = self._add(LEADERLESS, ended["until"])
        return [ended, self._lasting[LEADERLESS]]

    def _update_conditions(self, conditions: list[Condition], now: float) -> list[Message]:
        is_first = not any(each["kind"] in ("leads", "leaderless") for each in self._events)
        changed = [
            self._lasting.pop(each) for each in list(self._lasting) if each not in conditions
        ]
        for event in changed:
            event["until"] = now
        gaps = [now - each["at"] for each in changed if each["kind"] == "leaderless"]
        for condition in conditions:
            if condition in self._lasting:
                continue
            event = self._lasting[condition] = self._add(condition, now)
            changed.append(event)
            if condition[0] == "leads" and is_first:
                # It may have been the leader long before this node began recording.
                event.update(at=self.since, text=f"{condition[1]} leads, term {condition[2]}")
            elif condition[0] == "leads" and gaps:
                lasted = f"{gaps[0] * 1000:.0f} ms" if gaps[0] < 1 else f"{gaps[0]:,.0f} s"
                event["text"] += f", after {lasted} without one"
        return changed

    def _update_members(self, now: float) -> list[Message]:
        before, self._ids = self._ids, {each["id"] for each in self._members}
        changed = sorted(before ^ self._ids) if before else []
        return [
            self._add(("removed" if id in before else "joined", id, 0), now, now) for id in changed
        ]

    def _update_slow_calls(self, now: float) -> list[Message]:
        before, events = self._slow_calls, []
        self._slow_calls = {each["id"]: each.get("slow_call") for each in self._members}
        for id, call in self._slow_calls.items():
            if call and call != before.get(id) and not call["is_running"]:
                events.append(self._add(("slow-call", id, 0), now, now))
                events[-1]["text"] += f": {describe_call(call)}"
        return events

    def _add(self, condition: Condition, at: float, until: float | None = None) -> Message:
        kind, id, term = condition
        level, text = TEXTS[kind]
        event = {"number": next(self._numbers), "at": at, "until": until, "kind": kind, "node": id}
        event |= {"level": level, "text": text.format(id=id, term=term), "term": term}
        self._events.append(event)
        return event

    def _forget(self, now: float) -> None:
        surplus = len(self._events) - MOST_EVENTS
        self._events = [
            event
            for at, event in enumerate(self._events)
            if event["until"] is None or (at >= surplus and event["until"] > now - EVENT_SECONDS)
        ]

    def _began(self, condition: Condition) -> float | None:
        return self._lasting[condition]["at"] if condition in self._lasting else None

    def _state(self, status: Facts, now: float) -> Message:
        members = [
            {**each, "state_since": self._began((each["state"], each["id"], 0))}
            for each in sorted(self._members, key=lambda each: (len(each["id"]), each["id"]))
        ]
        own = {key: value for key, value in status.items() if not isinstance(value, list | dict)}
        own |= {key: status.get(key, []) for key in APPLICATION_LISTS}
        for each in members:
            if each["id"] == status["id"]:
                own |= {key: each[key] for key in ("peer_address", "client_address")}
        found = (
            status["problems"] if "problems" in status else problems({**status, "members": members})
        )
        behind = {each["id"]: each["behind_entries"] for each in members}
        return {
            "at": now,
            "cluster": status.get("cluster") or self.state.get("cluster") or "Raft cluster",
            **{
                key: status.get(key)
                for key in ("id", "term", "voters", "voters_up", "voters_needed")
            },
            "verdict": verdict(status),
            "summary": "" if found else summary(status),
            "problems": found,
            "members": members,
            "load": {**status.get("load", dict.fromkeys(LOAD_KEYS)), "at": now, "behind": behind},
            "own": own,
        }


def _role(status: Facts) -> str:
    if status.get("removed"):
        return "removed"
    if status.get("members") == []:
        return "waiting"
    return "set-aside" if status["role"] == "diverged" else str(status["role"])


def _unknown(member: Facts, state: str | None) -> Message:
    """Return a member's row for the status page, with its health unknown.

    This is for a node that no longer receives reports about the other members.
    """
    kept = {key: member[key] for key in ("id", "role", "peer_address", "client_address")}
    return {**dict.fromkeys(member), **kept, "state": state or "unknown"}


def _conditions(members: list[Message]) -> Iterator[Condition]:
    for each in members:
        if each["state"] in ("unreachable", "set-aside"):
            yield each["state"], each["id"], 0
        elif each["slow"] in ("slow-disk", "slow-reactor"):
            yield each["slow"], each["id"], 0
