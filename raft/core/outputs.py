"""The outputs of the core: one immutable `Outputs` value for each step.

The fields of `Outputs` are listed in the order in which the node carries them out, with one
exception: messages that need not wait for the save are sent before it [D 10.2.1].
"""

from __future__ import annotations

import math
from enum import Enum
from typing import assert_never

from attrs import evolve

from raft.core.configuration import Configuration
from raft.core.messages import Message
from raft.core.values import value


class Role(str, Enum):  # noqa: UP042 -- A `StrEnum` would change what `str(role)` gives programs.
    """A server's current role (Figure 4). A pre-candidate is collecting pre-votes.

    Each role equals its name in the status, such as `"leader"`.
    """

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Refusal(Enum):
    """Why a proposal, read, transfer or bootstrap was refused. The request had no effect."""

    NOT_LEADER = "not leader"
    NO_LEADER = "no leader"
    OVERLOADED = "overloaded"
    TRANSFER_IN_PROGRESS = "transfer in progress"
    NOT_A_VOTER = "not a voter"
    NOT_EMPTY = "not empty"
    LOST_LEADERSHIP = "lost leadership"
    CHANGE_IN_PROGRESS = "change in progress"
    OTHER_CONFIGURATION = "other configuration"
    NO_VOTERS = "no voters"
    NO_LIVE_MAJORITY = "no live majority"


@value
class HardState:
    """The persistent state of Figure 2, except for the log."""

    current_term: int = 0
    voted_for: str | None = None


@value
class Proposed:
    """Entries [start, end) of `term` are the commands of the proposal `request`."""

    start: int
    end: int
    term: int
    request: int


@value
class Replicated:
    """Entries [start, end) are in the received records that the node holds as `arrival`."""

    start: int
    end: int
    arrival: int


@value
class NoOp:
    """Entry `index` is the empty entry with which a leader begins its `term` [RULES R1]."""

    index: int
    term: int


@value
class Configured:
    """Entry `index` is `configuration`."""

    index: int
    term: int
    configuration: Configuration


Append = Proposed | Replicated | NoOp | Configured


def cut(entry: Append, end: int) -> Append | None:
    """Return the part of `entry` below index `end`, or None."""
    match entry:
        case Proposed() | Replicated():
            return evolve(entry, end=min(entry.end, end)) if entry.start < end else None
        case NoOp() | Configured():
            return entry if entry.index < end else None
        case _:
            assert_never(entry)


@value
class Save:
    """One save, to be written in this order: hard state, truncation, entries.

    `truncate_from` removes the entries from that index on. The node reports `Saved(ticket)`, or a
    later ticket, once the whole save is durable.
    """

    ticket: int
    hard_state: HardState | None = None
    truncate_from: int | None = None
    append: tuple[Append, ...] = ()


@value
class Send:
    """`message` for `receiver`; `after` is the ticket that must be saved first, or 0."""

    receiver: str
    message: Message
    after: int = 0


@value
class Accepted:
    """The proposal `request` was appended as entries [start, end) of `term`, not yet committed.

    For a membership change, the range is the first of its entries.
    """

    request: int
    start: int
    end: int
    term: int


@value
class Rejected:
    """The proposal, change or read `request` was refused for `reason`."""

    request: int
    reason: Refusal


@value
class ReadConfirmed:
    """Read `request` may be answered once everything up to `index` is applied.

    The confirmation expires at `valid_until` (monotonic seconds) if it is based on a leader lease.
    The node must check the clock immediately before it answers.
    """

    request: int
    index: int
    valid_until: float = math.inf


@value
class RoleChanged:
    """The server's role, term or known leader has changed during the step."""

    role: Role
    term: int
    leader: str | None


@value
class TransferEnded:
    """A leadership transfer was refused for `reason`, or has ended.

    `reason` is None if the transfer was abandoned or the leader stepped down. A step-down usually
    means that the transfer target has taken over.
    """

    reason: Refusal | None
    request: int = 0


@value
class StartSnapshot:
    """Send the newest snapshot to `peer`, whose next entry is no longer in the log."""

    peer: str
    sequence: int


@value
class RestoreSnapshot:
    """Replace the whole state by the received snapshot up to `index` [RULES N6].

    `keep_log` says that the log already holds the snapshot's last entry: the entries
    after it stay. Otherwise the log is empty after `index`.
    """

    index: int
    term: int
    configuration: Configuration
    keep_log: bool


@value
class Quarantined:
    """`peer` has lost entries that it had acknowledged, up to `match_index` [RULES L5]."""

    peer: str
    match_index: int
    last_log_index: int


@value
class LogRepaired:
    """The damaged log is restored and saved up to `index`, so the server may campaign again."""

    index: int


@value
class ConfigurationCommitted:
    """`configuration`, entry `index`, is committed and cannot be undone."""

    index: int
    configuration: Configuration


@value
class ChangeAbandoned:
    """A membership change is being abandoned because of `server`, for `reason`.

    Entry `index` rolls the change back. The rollback is final once `ConfigurationCommitted` reports
    that entry. Until then, a new leader may lack the entry and continue the change.
    """

    server: str
    reason: str
    index: int


@value
class Compacted:
    """The log now starts after `index`, so storage may delete the entries up to there."""

    index: int


Change = (
    RoleChanged
    | TransferEnded
    | Quarantined
    | LogRepaired
    | ConfigurationCommitted
    | ChangeAbandoned
    | Compacted
)


@value
class Outputs:
    """What the node must do after a step, field by field, in this order.

    Attributes:
        restore: replace the state by this snapshot before anything else.
        save: pass this to storage.
        send: send those with `after` 0 now, the others once that ticket is saved.
        accepted: proposals and membership changes that were appended to the log.
        rejected: proposals, changes and reads that were refused, definitely without effect.
        lost: pending reads that have failed, and are safe to retry.
        confirmed: reads that may be answered once their index is applied.
        apply_end: entries below this index may be applied, since they are committed and saved
            locally.
        commit_index: the highest index known to be committed.
        start_snapshots: snapshot transfers to begin.
        changes: notifications for observers, in order.
        next_deadline: call step again by then, even without events (monotonic seconds).
    """

    restore: RestoreSnapshot | None = None
    save: Save | None = None
    send: tuple[Send, ...] = ()
    accepted: tuple[Accepted, ...] = ()
    rejected: tuple[Rejected, ...] = ()
    lost: tuple[int, ...] = ()
    confirmed: tuple[ReadConfirmed, ...] = ()
    apply_end: int = 1
    commit_index: int = 0
    start_snapshots: tuple[StartSnapshot, ...] = ()
    changes: tuple[Change, ...] = ()
    next_deadline: float = 0.0
