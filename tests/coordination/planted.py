"""For each invariant a fault that breaks it: a function, some of its text, and what replaces it."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType
from typing import Any

from raft.client.waits import QueryWaiter
from raft.coordination import Coordination, Lease, SingletonService, Watch
from raft.coordination.elections import Succession
from raft.coordination.machine import history, leases, locks, queues, snapshots, ticking, timers
from raft.coordination.machine.state import Tables
from raft.coordination.machine.topics import ChangedTopics
from raft.coordination.waiters import WaitingRequest
from raft.node.frontend.waiting_queries import WaitingQueries
from raft.node.log.record_encoding import RecordEncoding
from raft.node.turn.ticks import Ticks

FAULTS: dict[str, tuple[Any, str, str]] = {
    "time-not-faster": (
        RecordEncoding.lead_from,
        "self.log_time_us = time_us",
        "time_us = max(time_us, self.log_time_us)",
    ),
    "one-holder": (locks._first_fits, "state.places[line.waiting[0][1]].share", "1"),
    "token-grows": (Tables.admit_first, "token=self.revision", "token=waiting.lease"),
    "token-across-lives": (ticking.resume_after_restore, "int(date * 1_000_000)", "0"),
    "no-early-end": (Lease._renew, "max(self._sent_at, sent_at)", "self._access.clock.seconds()"),
    "fenced-effects": (locks.held, "token_of(state, name, place) == token", "name in state.locks"),
    "dead-not-granted": (
        leases.remove,
        "state.places.put(thing.key, None)",
        "state.places[thing.key].token and state.places.put(thing.key, None)",
    ),
    "line-kept": (Tables._index_place, "(row.asked, key)", "(0, key)"),
    "no-ghost": (WaitingRequest._granted, "client.write", "express.write"),
    "cancel-leaves-nothing": (WaitingRequest.release_with, "if not lease.is_lost:", "if False:"),
    "elections-cost-nothing": (Ticks.append_due, "if is_new or (", "if is_new: pass\n    elif ("),
    "elections-do-not-feed": (ticking.is_wanted, " or time - state.head.time > silence", ""),
    "stall-forgiven": (Ticks.append_due, "self._has_stalled(leader, now)", "False"),
    "one-revision": (history._search, "[row.revision, items]", "[row.revision, items[:limit]]"),
    "watch-complete": (
        Watch.__anext__,
        "self._ready.popleft()",
        "(self._ready.popleft(), self._ready.clear())[0]",
    ),
    "watch-any-replica": (history.changes, "[start, []]", "[head.revision, []]"),
    "watch-after-snapshot": (WaitingQueries.wake_changed, " or before != self._replaced", ""),
    "gap-told": (history.changes, "start < head.cut", "start < head.first_change"),
    "quiet-watch-lives": (ChangedTopics.quiet_until, "if after < since", "if True"),
    "quiet-watch-outlives-node": (history.awaited, " or after < state.topics.aged", ""),
    "leader-not-older": (Succession._next, "= mark, revision", "= mark, 0"),
    "item-kept": (queues.dismiss, "take_back(state, item)", "state.takers.put(key, None)"),
    "done-once": (queues.is_given, " and state.items[item].token == token", ""),
    "attempts-end": (ticking.expire, "counts=True", "counts=False"),
    "no-herd": (
        locks.awaited_place,
        '"place " + checks.place_key(name, place)',
        '"holders " + name',
    ),
    "timer-once": (timers.run_due, "latest + row.every", "date + row.every"),
    "date-never-back": (timers.run_due, "head.dated_at is None", "True"),
    "same-everywhere": (
        snapshots.TablesView.__init__,
        "packed([FORMATS[min(state.version, max(FORMATS))], encode(state.head)])",
        "packed(chain([FORMATS[min(state.version, max(FORMATS))]], map(encode, [state.head])))",
    ),
    "refused-unchanged": (
        Tables.atomically,
        "len(self.undo) > undone",
        "len(self.undo) > undone + 1",
    ),
    "bounded": (Tables._index_key, "sign * (", "max(sign, 0) * ("),
    "way-out-when-full": (Tables.atomically, "count > before[name]", "count != before[name]"),
    "one-singleton": (SingletonService._run_child, "(self._stop_seconds)", "(0)"),
    "stops-by-real-time": (Coordination.__init__, "client.reactor", "client.reactor.reactor"),
    "singleton-returns": (QueryWaiter._failed, "self._leave(link)", "return Deferred()"),
    "idle-is-free": (ticking.is_wanted, "not state.head.is_ready", "time > state.head.time + 1"),
}


@contextmanager
def injected(name: str | None = None) -> Iterator[None]:
    """Let the function of a fault have other code, wherever it is referred to."""
    if name is None:
        yield
        return
    function, old, new = FAULTS[name]
    source, original = textwrap.dedent(inspect.getsource(function)), function.__code__
    assert source.count(old) == 1, f"{function.__qualname__} has changed: mend the fault {name}"
    module = compile(source.replace(old, new), original.co_filename, "exec")
    codes = [each for each in module.co_consts if isinstance(each, CodeType)]
    (function.__code__,) = [each for each in codes if each.co_name == original.co_name]
    try:
        yield
    finally:
        function.__code__ = original
