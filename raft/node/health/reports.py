"""What the members tell each other once a second, so that each can show the whole cluster.

The protocol never reads a report. Nodes of older releases send none and get none: what a report
would tell of them is not known.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, deque
from operator import itemgetter
from typing import Final

import msgspec
from attrs import Factory, define

from raft.codec import UNREADABLE
from raft.core.outputs import Role
from raft.node.context import NodeContext
from raft.node.health.figures import Load
from raft.transport.peers import PeerNetwork

MISSED: Final = 3
"""A connected member hangs if no report came during this number of the node's own."""
START_TICKS: Final = 2
"""Until then a member that is not connected may only not be dialled yet."""
MARKS: Final = 3600


class Condition(msgspec.Struct, frozen=True):
    """What only a node itself knows. Each field is a key of a member in the status."""

    sync_seconds: float | None = None
    stall_seconds: float | None = None
    slow: str = ""
    log_bytes: int | None = None
    snapshot_index: int | None = None
    snapshot_bytes: int | None = None
    uptime_seconds: int | None = None
    storage_full: bool = False
    machine_held: bool = False
    snapshot_error: str = ""


class NodeReport(msgspec.Struct, frozen=True):
    """One message. Only a leader's has `behind`, `away` and `load`."""

    role: str = ""
    is_fit: bool = False
    """Whether nothing speaks against this node as a leader."""
    condition: Condition = Condition()
    behind: dict[str, tuple[int, float]] = {}
    """For each member: how many committed entries it lacks, and the age of the oldest."""
    away: tuple[str, ...] = ()
    load: Load = Load()


_decode: Final = msgspec.msgpack.Decoder(NodeReport).decode


@define(eq=False)
class Reports:
    """The newest report of each member.

    Silence is counted in own reports, not in seconds: a node that stood still blames nobody.
    """

    context: NodeContext
    network: PeerNetwork
    newest: dict[str, NodeReport] = Factory(dict)
    _missed: Counter[str] = Factory(Counter)
    _ticks: int = 0
    _marks: deque[tuple[int, float]] = Factory(lambda: deque(maxlen=MARKS))
    """(a commit index, when it was first seen)."""

    def heard(self, sender: str, content: bytes) -> None:
        """Take a report; one that cannot be read is still a sign of life."""
        if self.context.server.configuration.member(sender) is not None:
            self._missed[sender] = 0
            try:
                self.newest[sender] = _decode(content)
            except UNREADABLE:
                self.newest.pop(sender, None)

    def send(self, report: NodeReport) -> None:
        """Send this node's report to all members."""
        server, content = self.context.server, msgspec.msgpack.encode(report)
        ids = server.configuration.ids
        told = [id for id in sorted(ids) if self.network.send_report(id, content)]
        self._missed = Counter({id: self._missed[id] + 1 for id in told})
        self.newest = {id: each for id, each in self.newest.items() if id in ids}
        self.newest[server.id] = report
        self._ticks += 1
        if not self._marks or self._marks[-1][0] < server.commit_index:
            self._marks.append((server.commit_index, self.context.clock()))

    def is_near(self, id: str) -> bool:
        """Tell whether this node hears of a member."""
        return id == self.context.id or (
            self.network.is_connected(id) and self._missed[id] < MISSED
        )

    def as_leader(self, report: NodeReport) -> NodeReport:
        """Return `report` with what this node, which leads, knows of the others at this moment."""
        server, now = self.context.server, self.context.clock()
        behind = {}
        for id in server.configuration.ids - {server.id}:
            match = server.match_index(id)
            if match or self.is_near(id):
                # Until its log is found to match, it lacks this leader's entries at least.
                match = match or getattr(server.state, "first_index", 1) - 1
                at = bisect_right(self._marks, match, key=itemgetter(0))
                seconds = now - self._marks[at][1] if at < len(self._marks) else 0.0
                behind[id] = max(0, server.commit_index - match), round(seconds, 3)
        away = tuple(id for id in sorted(server.configuration.ids) if not self.is_near(id))
        return msgspec.structs.replace(report, role="leader", behind=behind, away=away)

    def of_leader(self) -> NodeReport | None:
        """Return the leader's view, if this node has a current one."""
        server = self.context.server
        report = self.newest.get(server.leader_id or "", NodeReport())
        if server.role is Role.LEADER:
            return self.as_leader(report)
        return report if report.role == "leader" and self.is_near(server.leader_id or "") else None

    def member(self, id: str, led: NodeReport | None, diverged: int | None) -> dict[str, object]:
        """Return the keys of a member in the status; `led` comes from `of_leader`."""
        entries, seconds = led.behind.get(id, (None, None)) if led else (None, None)
        report = self.newest.get(id, NodeReport())
        return {
            "state": "set-aside" if diverged is not None else self._state(id, report, led),
            "diverged_index": diverged,
            "behind_entries": entries,
            "behind_seconds": seconds,
            **msgspec.structs.asdict(report.condition),
        }

    def _state(self, id: str, report: NodeReport, led: NodeReport | None) -> str:
        server = self.context.server
        # A member counts if the leader reaches it, whether or not this node does.
        if id != server.id and (id in led.away if led else not self.is_near(id)):
            is_early = self._ticks < START_TICKS and not led and id not in self.newest
            return "unknown" if is_early and self.context.settings.reports else "unreachable"
        if id == server.leader_id:
            return "leader"
        if not server.configuration.is_voter(id):
            return "joining" if id in server.configuration.newcomers else "learner"
        role = server.role.value if id == server.id else report.role
        return "candidate" if "candidate" in role and not server.leader_id else "follower"
