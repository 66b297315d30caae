"""The status of one member."""

# The format of the status forces the names of the add-ons' keys into this struct, because every
# node and client must decode each key.

from __future__ import annotations

from typing import Annotated, Final, TypedDict

import msgspec

from raft.ops.status.fields import Facts, subject

GONE: Final = ("unreachable", "set-aside")
"""The states of a member that does not serve."""

_MEMBER: Final = subject("What this node knows")
_REPORTED: Final = subject("What the member reports")
_DURABLE: Final = subject("What a member with a `Durable` class reports")


class Authority(TypedDict):
    """A CA, with a hash of its key."""

    name: str
    key: str


class SlowCall(TypedDict):
    """A slow call into a state machine."""

    method: str
    index: int
    seconds: float
    is_running: bool
    was_interrupted: bool


class MemberStatus(msgspec.Struct, kw_only=True):
    """One member, as a node sees it."""

    id: Annotated[str, _MEMBER("Its id.")] = ""
    peer_address: Annotated[str, _MEMBER("The address at which the other nodes reach it.")] = ""
    client_address: Annotated[str, _MEMBER("The address at which clients reach it.")] = ""
    incarnation: Annotated[
        str, _MEMBER("The id of its data directory, as the configuration lists it.")
    ] = ""
    voter: Annotated[bool, _MEMBER("Whether it votes.")] = False
    role: Annotated[str, _MEMBER("Its role in the configuration: voter, joining or learner.")] = ""
    state: Annotated[
        str,
        _MEMBER(
            "leader, follower, candidate, learner, joining, unreachable, set-aside or unknown."
        ),
    ] = ""
    connected: Annotated[bool, _MEMBER("Whether this node has a connection with it.")] = False
    refusal: Annotated[str, _MEMBER("Why the last connection with it was refused, or empty.")] = ""
    refusal_kind: Annotated[
        str,
        _MEMBER(
            "The kind of that refusal: stale-directory, left-behind, recovered, tls, unencrypted "
            "or other."
        ),
    ] = ""
    stale_node: Annotated[
        str, _MEMBER("The node that must join again because of that refusal, or empty.")
    ] = ""
    version: Annotated[str | None, _MEMBER("Its release of txraft.")] = None
    machine_versions: Annotated[
        list[int] | None, _MEMBER("The versions that its state machine supports.")
    ] = None
    engine: Annotated[
        str | None, _MEMBER("Its version of SQLite, if that is the state machine.")
    ] = None
    cluster: Annotated[str | None, _MEMBER("The cluster's name in its file, or null.")] = None
    encrypts: Annotated[
        bool | None, _MEMBER("Whether it encrypts its new files; null if that is not known.")
    ] = None
    match_index: Annotated[
        int | None, _MEMBER("Only on a leader: how far the member's log is known to match.")
    ] = None
    pace: Annotated[str | None, _MEMBER("Only on a leader: how it sends to the member.")] = None
    behind_entries: Annotated[
        int | None, _MEMBER("How many committed entries it lacks, as the leader measures it.")
    ] = None
    behind_seconds: Annotated[
        float | None, _MEMBER("The age of the oldest. It keeps growing for a member that is down.")
    ] = None
    diverged_index: Annotated[int | None, _MEMBER("Where its state has diverged, or null.")] = None

    priority: Annotated[
        int | None, _REPORTED("Its [priority](../howto/deploy.md#prefer-a-leader) as the leader.")
    ] = None
    application_release: Annotated[
        str | None,
        _REPORTED(
            "A digest of its [state machine's source](../howto/deploy.md#who-succeeds-a-leader); "
            "empty for a built-in one."
        ),
    ] = None
    sync_seconds: Annotated[float | None, _REPORTED("The median of its fsyncs over 10 s.")] = None
    stall_seconds: Annotated[float | None, _REPORTED("The median of its stalls over 10 s.")] = None
    slow: Annotated[str, _REPORTED("What is slow: slow-disk, slow-reactor, or empty.")] = ""
    slow_call: Annotated[
        SlowCall | None, _REPORTED("A slow call that is running, or that ended in the last minute.")
    ] = None
    low_disk: Annotated[bool, _REPORTED("Whether its disk is nearly full.")] = False
    can_free_log: Annotated[
        bool, _REPORTED("Whether its disk is full, and has old log that it could delete.")
    ] = False
    low_memory: Annotated[bool, _REPORTED("Whether it is short of memory.")] = False
    log_damaged: Annotated[bool, _REPORTED("Whether its log is damaged.")] = False
    log_repairing: Annotated[
        bool, _REPORTED("Whether its log waits for a leader to repair it.")
    ] = False
    failure: Annotated[str, _REPORTED("The error for which it has stopped, or empty.")] = ""
    unregistered_addresses: Annotated[
        list[str] | None,
        _REPORTED(
            "Its peer and client address if it has [moved](../howto/membership.md#move-a-node) and "
            "the log lacks them, or null."
        ),
    ] = None
    tick_error: Annotated[
        str,
        _REPORTED(
            "On the leader, what is wrong with the ticks of a hand-written state machine, or empty."
        ),
    ] = ""
    observer_error: Annotated[
        str,
        _REPORTED(
            "The `reset` of an observer that keeps failing, why a leader's child does not run, or "
            "empty."
        ),
    ] = ""
    quota_bytes: Annotated[int | None, _REPORTED("The quota that it wants.")] = None
    access_digest: Annotated[
        str | None, _REPORTED("A hash of the rules in its access file; null without TLS.")
    ] = None
    expiring_clients: Annotated[
        dict[str, int],
        _REPORTED(
            "Its clients whose certificates expire soon: by name, the time in seconds since 1970."
        ),
    ] = {}
    signed_by: Annotated[list[Authority] | None, _REPORTED("As in its `tls`.")] = None
    trusts: Annotated[list[Authority] | None, _REPORTED("As in its `tls`.")] = None
    uptime_seconds: Annotated[int | None, _REPORTED("As in its own status.")] = None
    log_bytes: Annotated[int | None, _REPORTED("As in its own status.")] = None
    snapshot_index: Annotated[int | None, _REPORTED("As in its own status.")] = None
    snapshot_bytes: Annotated[int | None, _REPORTED("As in its own status.")] = None
    snapshot_error: Annotated[str, _REPORTED("As in its own status.")] = ""
    snapshot_doubt: Annotated[str, _REPORTED("As in its own status.")] = ""
    snapshot_form: Annotated[str, _REPORTED("As in its own status.")] = ""
    snapshot_check_error: Annotated[
        str, _REPORTED("Its `snapshot_unchecked`, unless its class has turned the check off.")
    ] = ""
    storage_full: Annotated[bool, _REPORTED("As in its own status.")] = False
    directory_lost: Annotated[bool, _REPORTED("As in its own status.")] = False
    machine_held: Annotated[bool, _REPORTED("As in its own status.")] = False
    engine_paused: Annotated[
        bool, _REPORTED("Whether it applies nothing because of its version of SQLite.")
    ] = False
    database_damaged: Annotated[bool, _REPORTED("As in its own status.")] = False

    migration: Annotated[str, _DURABLE("rehearsing, rehearsed, running, or empty.")] = ""
    rehearsal_error: Annotated[str, _DURABLE("Why its rehearsal of a migration has failed.")] = ""
    rehearsal_warning: Annotated[str, _DURABLE("Why the result of that rehearsal looks wrong.")] = (
        ""
    )
    rehearsal_seconds: Annotated[
        float | None, _DURABLE("From a successful rehearsal until the switch: its duration.")
    ] = None
    rehearsal_changes: Annotated[
        dict[str, int], _DURABLE("The number of rows that it has changed, for up to 50 fields.")
    ] = {}
    long_calls: Annotated[
        list[SlowCall],
        _DURABLE("The queries and migrations that are running in threads, each like `slow_call`."),
    ] = []
    blocking_queries: Annotated[
        list[str], _DURABLE("Why long queries have lately stayed in the reactor's thread.")
    ] = []
    paused_calls: Annotated[
        list[Facts],
        _DURABLE(
            "The calls that it refuses, each with `method`, `calls` and the `seconds` that are "
            "left."
        ),
    ] = []
    other_callers: Annotated[
        Facts | None,
        _DURABLE(
            "If proxies with other types have called it in the last minute: up to 20 each of their "
            "`methods`, `lacked_fields`, `extra_fields` and `other_types`."
        ),
    ] = None
    orphaned_commands: Annotated[
        list[str], _DURABLE("The commands that pending timers need, and that its code lacks.")
    ] = []
    index_fault: Annotated[str, _DURABLE("Why the look-ups of an index fail, or empty.")] = ""
    unindexed_rows: Annotated[
        int,
        _DURABLE(
            "The rows that its indexes still lack while calls would wait for them, or else 0."
        ),
    ] = 0

    @property
    def is_gone(self) -> bool:
        """Whether it is unreachable, or out of service after a divergence."""
        return self.state in GONE
