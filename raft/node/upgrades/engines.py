"""Lets only one version of SQLite, the *engine*, run each command [RULES U5].

Two engines can make different rows of one command. So a command belongs to the engine of the leader
that has appended it. A node with another engine *pauses* before that command: it still votes and
stores the log, but applies nothing and answers no query. It goes on from a *copy*, which is a
snapshot of a leader with its own engine, or of a leader that is about to make way for it.

- A leader whose engine differs from that of a majority of the voters refuses commands, sends those
  voters a copy, and transfers the leadership to one of them.
- A paused leader transfers the leadership to the voter that has applied the most. If that is itself
  and all voters answer, no voter has run its remaining commands, so it runs them.

Nothing of this is in the log, so it works for every subclass. A node remembers in a marker file up
to which entry the commands belong to another engine.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from typing import Final

from attrs import define
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft.core.outputs import StartSnapshot
from raft.core.roles import Leader
from raft.errors import NotAppended, RaftError
from raft.formats.records import Kind, decode, encode_sessions
from raft.node.context import NodeContext
from raft.node.log.node_log import NodeLog
from raft.node.reports import EngineReport, NodeReport, Reports
from raft.node.requests.answers import nobody
from raft.node.requests.batches import Batch
from raft.node.requests.pending import PendingRequests
from raft.node.snapshots.snapshots import Snapshots

_log = Logger()

OPEN: Final = 2**62
"""Stands for the end of the foreign commands until a leader has this node's engine."""
RETRY_SECONDS: Final = 1.0
TRANSFER_SECONDS: Final = 3.0
SCAN_BYTES: Final = 1 << 20

_MARKER: Final = re.compile(r"(.+) ([0-9]{1,19}) ([0-9]{1,19})")


@define(eq=False)
class Engines:
    """Pauses this node if its engine must not run the next command, and ends such pauses.

    Attributes:
        known: the engine in the last handshake of each peer.
        store: replaces the marker file.
        transfer: transfers the leadership to a node, with a timeout in seconds.
        foreign_end: the commands below this index may have been run by another engine.
        copy_end: a state below this index needs a copy even if no command follows, because a leader
            has run commands that this node's old engine may have run too.
        is_paused: whether this node has reached such a command, or has such a state.
    """

    context: NodeContext
    log: NodeLog
    pending: PendingRequests
    snapshots: Snapshots
    reports: Reports
    known: dict[str, str]
    store: Callable[[str], None]
    transfer: Callable[[str, float], Deferred[str]]
    foreign_end: int = 0
    copy_end: int = 0
    is_paused: bool = False
    _is_bootstrapping: bool = False
    """Whether this node waits for the first leader of a new cluster, which has no past."""
    _is_exempt: bool = False
    """Whether this node runs the foreign commands, as the last resort or with consent."""
    _term: int = 0
    """The last term for whose leader `foreign_end` is up to date."""
    _stored: str = ""
    _successors: tuple[str, ...] = ()
    """The voters to one of which this leader is making way."""
    _stop_index: int = 0
    """The last entry that was in the log when this leader began to refuse commands."""
    _not_before: float = 0.0

    @property
    def own(self) -> str:
        """This node's engine."""
        return self.context.replica.resolved.engine

    def begin(self, marker: str) -> None:
        """Resume from the stored marker file."""
        context, found = self.context, _MARKER.fullmatch(marker)
        if found is None:
            is_empty = not context.replica.last_applied
            self._is_bootstrapping = is_empty and bool(context.server.configuration.members)
            return
        self._stored, self.copy_end = marker, int(found[3])
        self.foreign_end = int(found[2]) if found[1] == self.own else OPEN

    # What may be applied.

    def before_foreign(self, end: int) -> int:
        """Return `end`, or the first entry that this node must not apply."""
        following = self.context.replica.last_applied + 1
        if self._is_unsure:
            self._update()
        if self._is_exempt:
            return end
        if self._is_unsure:
            return following
        if following >= max(self.foreign_end, self.copy_end):
            first = end
        elif following < self.copy_end:
            first = following
        else:
            first = self._first_command(following, min(end, self.foreign_end)) or end
        must_pause = first == following < end
        if must_pause and self.context.settings.allow_other_sqlite:
            self._run_foreign()
            return end
        if must_pause != self.is_paused:
            self._set_paused(must_pause)
        return first

    def _first_command(self, start: int, end: int) -> int:
        """Return the index of the first command in [start, end), or 0."""
        while start < end:
            # A paused node finds its command at once, in each turn.
            start, records = self.log.cache.slice(start, end, 1 if self.is_paused else SCAN_BYTES)
            for record in decode(records):
                if record.kind in (Kind.COMMAND, Kind.SESSION_COMMAND):
                    return record.index
        return 0

    def _set_paused(self, is_paused: bool) -> None:
        self.is_paused = is_paused
        self.pending.pause = self.cause() if is_paused else ""
        if is_paused:
            _log.warn("{cause}; `raft status` has the remedy", cause=self.pending.pause)
            self.pending.reads.fail_confirmed(NotAppended(self.pending.pause))
        else:
            _log.info("{id} applies commands again", id=self.context.id)
        self.context.turns.request_checks()

    def cause(self) -> str:
        """Return why this node is paused."""
        return (
            f"{self.context.id} is paused, because it has {self.own}, and its next commands belong "
            "to another version"
        )

    def _follow(self) -> None:
        """Learn from the present leader which commands are foreign."""
        server, leader = self.context.server, self.context.server.leader_id
        if leader is None:
            return
        term, told = server.current_term, self._told()
        engine = told.engine if told else self._engine_of(leader)
        is_foreign = engine not in ("", self.own)
        if is_foreign:
            self.foreign_end = OPEN
        if not (told or self._needs_no_report(leader)):
            return
        if self.foreign_end == OPEN and not is_foreign:
            if server.log.last_term != term:
                return
            self.foreign_end = server.log.last_of_term_at_most(OPEN, term - 1)[0] + 1
        if told:
            self.foreign_end = max(self.foreign_end, told.foreign_end)
            self.copy_end = max(self.copy_end, told.copy_end)
        self._term, self._is_bootstrapping = term, False

    def _needs_no_report(self, leader: str) -> bool:
        """Return whether `leader` has nothing to tell, or will never tell this node."""
        return (
            leader == self.context.id
            or self._is_bootstrapping
            or not self.context.settings.reports
            or not getattr(self.reports.network.handshake_of(leader), "reports", True)
        )

    def _update(self) -> None:
        """Follow the leader, and store what has changed before anything depends on it."""
        self._follow()
        marker = f"{self.own} {self.foreign_end} {self.copy_end}"
        if marker != self._stored and (self._term or self.foreign_end == OPEN):
            self._stored = marker
            self.store(marker)

    @property
    def _is_unsure(self) -> bool:
        """Whether this node has yet to learn from the present leader which commands are foreign."""
        return self._term != self.context.server.current_term

    def _told(self) -> EngineReport | None:
        """Return the report of the present leader, if that is another node."""
        server = self.context.server
        told = self._report_of(server.leader_id or "") if server.leader_id != server.id else None
        return told if told is not None and told.is_leader else None

    def _report_of(self, id: str) -> EngineReport | None:
        """Return the report of member `id`, if that is up and has sent it in the present term."""
        found = self.reports.newest.get(id, NodeReport()).engine
        is_current = found is not None and found.term == self.context.server.current_term
        return found if is_current and self.reports.is_near(id) else None

    def _engine_of(self, id: str) -> str:
        return self.own if id == self.context.id else self.known.get(id, "")

    # Ending the pauses.

    def run_checks(self) -> None:
        """Take the next step towards a copy, and tell the other members of a change."""
        context, server, was_unsure = self.context, self.context.server, self._is_unsure
        self._update()
        if was_unsure and not self._is_unsure:
            context.turns.schedule()
        leader = server.state if isinstance(server.state, Leader) else None
        copies: tuple[str, ...] = ()
        if leader is None:
            self._is_exempt &= context.settings.allow_other_sqlite
            self._successors = ()
        elif self.is_paused:
            self._lead_paused()
        elif self._is_unsure or context.replica.last_applied < leader.first_index:
            pass
        else:
            self._make_way()
            copies = self._copy(leader)
        self._refuse_commands(leader)
        self.pending.is_waiting = self.is_paused or self._is_unsure
        told = self._told()
        is_asked = told is not None and context.id in told.copies
        # The core ignores a snapshot of entries that it knows to be committed.
        self.pending.awaits_copy = is_asked and self.is_paused
        report = EngineReport(
            engine=self.own,
            term=server.current_term,
            is_leader=leader is not None and not self._is_unsure,
            foreign_end=self.foreign_end if leader is not None else 0,
            copy_end=self.copy_end,
            copies=copies,
            is_paused=self.is_paused,
            last_applied=context.replica.last_applied,
            commit_index=server.commit_index if self.pending.awaits_copy else None,
        )
        before, self.reports.engine = self.reports.engine, report
        # Ordinary progress is not news.
        if before is not None and not (self.is_paused or is_asked):
            before = replace(before, last_applied=report.last_applied)
        if report != before:
            self.reports.repeat()

    def _refuse_commands(self, leader: Leader | None) -> None:
        cause = ""
        if leader is not None and self.is_paused:
            absent = [id for id, it in self._applied_by_voters().items() if it is None]
            cause = self.cause() + f"; {', '.join(absent)} may have run them" * bool(absent)
        elif self._successors:
            engine = self._engine_of(self._successors[0])
            cause = f"the cluster is switching from {self.own} to {engine}"
        self.pending.command_refusal = cause

    def _applied_by_voters(self) -> dict[str, int | None]:
        """Return how far each other voter has applied, or None without a report of this term."""
        server = self.context.server
        voters = (server.configuration.voters | server.configuration.outgoing) - {server.id}
        reports = {id: self._report_of(id) for id in sorted(voters)}
        return {id: report.last_applied if report else None for id, report in reports.items()}

    def _lead_paused(self) -> None:
        applied = self._applied_by_voters()
        best = max(applied, key=lambda id: applied[id] or 0, default="")
        if (applied.get(best) or 0) > self.context.replica.last_applied:
            self._transfer(best)
        elif None not in applied.values():
            self._run_foreign()

    def _run_foreign(self) -> None:
        text = "{id} runs commands with {own} that belong to another version"
        _log.warn(text, id=self.context.id, own=self.own)
        # An absent member may have applied this whole log, so its copy needs a further entry.
        self._is_exempt, self.copy_end = True, self.context.server.log.last_index + 2
        self._update()
        if self.is_paused:
            self._set_paused(False)

    def _make_way(self) -> None:
        """Transfer the leadership to the majority's engine, once a voter with it is paused."""
        server = self.context.server
        voters = [id for id in sorted(server.configuration.voters) if self._can_take_copy(id)]
        engines = Counter(map(self._engine_of, voters))
        chosen = [
            id
            for id in voters
            if 2 * engines[self._engine_of(id)] > len(server.configuration.voters)
        ]
        chosen = [id for id in chosen if self._engine_of(id) != self.own]
        reports = [self._report_of(id) or EngineReport() for id in chosen]
        if self.snapshots.last_error or not (
            self._successors or any(it.is_paused for it in reports)
        ):
            chosen = []
        if chosen and not self._successors:
            self._stop_index = server.log.last_index
        self._successors = tuple(chosen)
        for id, report in zip(chosen, reports, strict=False):
            if not report.is_paused and report.last_applied >= self._stop_index:
                self._transfer(id)

    def _can_take_copy(self, id: str) -> bool:
        """Return whether member `id` is up, and has not failed to store a snapshot."""
        return self._report_of(id) is not None and not self.snapshots.sending.has_failed(id)

    def _copy(self, leader: Leader) -> tuple[str, ...]:
        """Send a snapshot to the paused members that can go on from it; return who is to wait."""
        context, server = self.context, self.context.server
        found = {id: it for id in sorted(leader.progress) if (it := self._report_of(id))}
        copies = tuple(
            id
            for id, report in found.items()
            if id in self._successors or (report.is_paused and self._engine_of(id) == self.own)
        )
        for id in copies:
            if (committed := found[id].commit_index) is None:
                continue
            least = max(committed + 1, self.foreign_end - 1, self.copy_end - 1)
            least = max(least, self._stop_index if id in self._successors else 0)
            if server.snapshot_index >= least:
                self.snapshots.sending.begin(StartSnapshot(id, leader.sequence))
            elif context.replica.last_applied >= least:
                if not self.snapshots.is_taking and self._is_due(bool(self.snapshots.last_error)):
                    self.snapshots.take().addBoth(lambda _: context.turns.request_checks())
            elif server.log.last_index < least and not self.pending.writes.queued:
                # The snapshot needs an index that the member does not know to be committed.
                deadline = context.clock() + context.settings.timeout_seconds
                self.pending.write(Batch([encode_sessions([])], deadline, nobody, Kind.KEEP_ALIVE))
        if copies:
            context.turns.request_checks_by(context.clock() + server.options.heartbeat_seconds)
        return copies

    def _is_due(self, is_repeated: bool = True) -> bool:
        """Return whether to make an attempt now. A repeated one waits for `RETRY_SECONDS`."""
        now = self.context.clock()
        if is_repeated and now < self._not_before:
            return False
        self._not_before = now + RETRY_SECONDS * is_repeated
        return True

    def _transfer(self, target: str) -> None:
        async def transfer() -> None:
            try:
                await self.transfer(target, TRANSFER_SECONDS)
            except RaftError as error:
                _log.info("The transfer to {id} has failed: {error}", id=target, error=error)

        if self._is_due():
            Deferred.fromCoroutine(transfer())
