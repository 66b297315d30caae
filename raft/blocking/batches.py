"""Sending a `BlockingClient`'s commands and queries: one batch at a time, to one node."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from raft.blocking.channel import Channel, Pending
from raft.blocking.connections import Channels
from raft.call_values import Indexed, ReadTerms
from raft.client.links import Remaining
from raft.errors import (
    CommandTooLarge,
    ElectionInProgress,
    NodeFailed,
    NotAppended,
    NotLeader,
    Overloaded,
    RaftError,
    Refused,
    StorageFull,
    Timeout,
    cause_of,
)
from raft.numbering import SessionCall
from raft.transport.arguments import pack_commands
from raft.transport.boxes import close_box, pair
from raft.transport.client.boxes import (
    Results,
    node_timeout_ms,
    one_result,
    read_pairs,
    request_box,
    results_in,
    session_pairs,
    values_in,
)

T = TypeVar("T")

BACKOFF_SECONDS: Final = 0.25
"""The minimum backoff after a node has answered `Overloaded` or `StorageFull`."""

POLL_SECONDS: Final = 1.0
"""How long the client delays a query if its node does not support waiting queries."""

GRACE_SECONDS: Final = 1.0
"""The extra time allowed for the response to a waiting query after its timeout."""

_WRITE: Final = pair(b"_command", b"Write")
_READ: Final = pair(b"_command", b"Read")
_WITH_INDEX: Final = pair(b"with_index", b"True")
_SHARED: Final = pair(b"shared", b"True")

PLAIN_READS: Final = {
    each: _READ + (pair(b"consistency", each.encode()) if each else b"")
    for each in ("", "linearizable", "lease", "local")
}
"""The beginning of a request, for each consistency that needs no further argument."""


def write_box(
    payloads: Sequence[bytes], seconds: float, indexed: bool, session: SessionCall | None
) -> bytes:
    """Return the request for encoded commands, without its tag."""
    head = _WRITE + (_WITH_INDEX if indexed else b"") + _timeout_pair(seconds)
    if session is not None:
        head += session_pairs(session)
    return close_box(head, b"commands", pack_commands(payloads))


async def write_batch(
    channels: Channels,
    channel: Channel,
    payloads: Sequence[bytes],
    seconds: float,
    indexed: bool,
    session: SessionCall | None,
    posted: Pending | None = None,
) -> Results:
    """Send encoded commands to one node, once, unless they are `posted`; return their results.

    A silent node is abandoned early only if there is a `session`, because the commands could not be
    retried otherwise.
    """
    body, count = posted or write_box(payloads, seconds, indexed, session), len(payloads)
    watchdog = None if session is None else channels.watchdog
    results = await channel.ask(body, lambda box: results_in(box, count), True, seconds, watchdog)
    channels.seen = max(channels.seen, results.last_index)
    return results


async def write_without_session(
    channels: Channels, payload: bytes, indexed: bool, remaining: Remaining
) -> Indexed:
    """Write one command, retrying only while it is definitely not applied."""

    async def step(channel: Channel, seconds: float) -> Indexed:
        await require_serving(channels, channel, seconds)
        check_size(payload, channel)
        results = await write_batch(channels, channel, [payload], seconds, indexed, None)
        return Indexed(_only(results), results.last_index)

    return await channels.search.order(with_backoff(channels, step), remaining)


async def read(
    channels: Channels, payload: bytes, terms: Callable[[], ReadTerms], remaining: Remaining
) -> Indexed:
    """Answer one query; `terms` is called again for each attempt."""

    async def step(channel: Channel, seconds: float) -> Indexed:
        if not terms().consistency:
            # Find the leader first, because a follower with a full disk would never answer.
            if not channel.leads:
                await channels.search.leading(channel, seconds)
        elif not channel.serves:
            with suppress(ElectionInProgress, NotLeader):
                await channels.search.leader_of(channel, seconds)
                channel.serves = True
        return await _read_at(channels, channel, payload, terms(), seconds)

    return await channels.search.ask(with_backoff(channels, step), remaining)


async def _read_at(
    channels: Channels, channel: Channel, payload: bytes, terms: ReadTerms, seconds: float
) -> Indexed:
    check_size(payload, channel)
    head = _READ + read_pairs(terms) + _timeout_pair(seconds)
    body = close_box(head, b"queries", pack_commands([payload]))
    results = await channel.ask(body, one_result, False, seconds, channels.watchdog)
    channels.seen = max(channels.seen, results.last_index)
    return Indexed(_only(results), results.last_index, results.age_seconds)


def read_plainly(
    channels: Channels, channel: Channel, payloads: list[bytes], consistency: str, seconds: float
) -> Coroutine[Any, Any, list[Any]]:
    """Send the queries of different callers once. A long one among them is refused."""
    head, count = PLAIN_READS[consistency] + _timeout_pair(seconds), len(payloads)
    body = close_box(head if count == 1 else head + _SHARED, b"queries", pack_commands(payloads))
    return channel.ask(body, partial(values_in, count), False, seconds, channels.watchdog)


async def wait(
    channels: Channels,
    payload: bytes,
    min_index: int,
    anywhere: bool,
    remaining: Remaining,
    failover_seconds: float,
) -> Any:
    """Send a waiting query, which the node holds until it has an answer or no time remains.

    If the node does not support waiting queries, this sleeps for up to a second and then does a
    local read. Another node may answer for `failover_seconds` after that time.
    """
    grace_seconds = max(GRACE_SECONDS, failover_seconds)

    async def step(channel: Channel, seconds: float) -> Any:
        if not anywhere and not channel.leads:
            await channels.search.leading(channel, seconds)
        await require_serving(channels, channel, seconds)
        check_size(payload, channel)
        held_ms = max(0, int(remaining() * 1000))
        body = request_box(
            "Wait", {"query": payload, "timeout_ms": held_ms, "min_index": min_index}
        )
        try:
            return _only(await channel.ask(body, one_result, False, seconds, channels.watchdog))
        except Refused as error:
            if type(error) is not Refused:
                raise
        await channels.sleep(min(remaining(), POLL_SECONDS))
        terms = ReadTerms("local", min_index)
        return (await _read_at(channels, channel, payload, terms, GRACE_SECONDS)).value

    return await channels.search.ask(step, lambda: remaining() + grace_seconds, anywhere)


async def require_serving(channels: Channels, channel: Channel, seconds: float) -> None:
    """Raise unless the node knows a leader. After one success, a connection is not asked again.

    The check also updates the client's list of members.
    """
    if not channel.serves:
        try:
            await channels.search.leader_of(channel, seconds)
        except (NodeFailed, Timeout) as error:
            raise NotAppended(cause_of(error)) from None
        channel.serves = True


def avoid(channels: Channels, channel: Channel) -> None:
    """Stop trying a node first, because it has not answered a request."""
    channel.leads = False
    if channels.kept is channel:
        channels.kept = None


def with_backoff(
    channels: Channels, step: Callable[[Channel, float], Awaitable[T]]
) -> Callable[[Channel, float], Awaitable[T]]:
    """Wrap the request `step`, so that it is retried while the node is overloaded or full.

    The wrapper also makes a node that answers the first one to try for later requests.
    """

    async def repeated(channel: Channel, seconds: float) -> T:
        deadline = channels.seconds() + seconds
        while True:
            try:
                result = await step(channel, seconds)
            except (Overloaded, StorageFull) as error:
                pause = random.uniform(BACKOFF_SECONDS, 2 * BACKOFF_SECONDS)
                seconds = deadline - channels.seconds() - pause
                if seconds <= 0:
                    raise Timeout.because(error) from error
                await channels.sleep(pause)
            except Refused:
                channels.kept = channel
                raise
            except RaftError:
                avoid(channels, channel)
                raise
            else:
                channels.kept = channel
                return result

    return repeated


def check_size(payload: bytes, channel: Channel) -> None:
    """Raise `CommandTooLarge` if the node would close the connection for `payload`."""
    if len(payload) > channel.command_bytes:
        raise CommandTooLarge(len(payload), channel.command_bytes)


def _timeout_pair(seconds: float) -> bytes:
    text = b"%d" % node_timeout_ms(seconds)
    return b"\0\x0atimeout_ms\0%c%b" % (len(text), text)


def _only(results: Results) -> Any:
    if isinstance(results[0], RaftError):
        raise results[0]
    return results[0]
