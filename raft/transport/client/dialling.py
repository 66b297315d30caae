"""Connecting to a node: dial, greet, and accept only a node of the right cluster."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.protocol import Factory
from twisted.python.failure import Failure

from raft.errors import BadConfiguration, NotAppended, PeerRefused
from raft.transport.client.boxes import check_hello, hello_box
from raft.transport.client.failures import (
    cannot_connect,
    connect_timed_out,
    handshake_failed,
    plain_address,
)
from raft.transport.client.protocol import ClientConnection
from raft.transport.endpoints import client_endpoint, parse_dial
from raft.transport.handshake import Handshake, read_handshake
from raft.transport.tls.client_side import TlsDialler
from raft.transport.tls.session import TlsSession

Early = Callable[[ClientConnection], object] | None
"""Asks the questions that leave together with the greeting."""


def dial(
    reactor: Any,
    address: str,
    timeout_seconds: float = 5.0,
    cluster_id: str = "",
    tls: TlsDialler | None = None,
    early: Early = None,
) -> Deferred[ClientConnection]:
    """Connect to a node and greet it; cancelling gives up.

    `address` is an endpoint string or `host:port`. A node of another cluster than `cluster_id`
    (if it is not empty) refuses. `tls` counts for TCP addresses only.

    Raises:
        PeerRefused: the node belongs to another cluster or speaks another version; or one side
            does not accept the other's certificate.
        NotAppended: it cannot be reached within `timeout_seconds`.
        BadConfiguration: `address` is none.
    """
    dialled = Deferred.fromCoroutine(
        _dial(reactor, address, timeout_seconds, cluster_id, tls, early)
    )

    def too_late(value: object, _seconds: float) -> object:
        if isinstance(value, Failure) and value.check(defer.CancelledError):
            raise connect_timed_out(address, timeout_seconds)
        return value

    return dialled.addTimeout(timeout_seconds, reactor, too_late)  # type: ignore[arg-type]


async def _dial(
    reactor: Any,
    address: str,
    timeout_seconds: float,
    cluster_id: str,
    tls: TlsDialler | None,
    early: Early,
) -> ClientConnection:
    connect = partial(_connect, reactor, address, timeout_seconds, cluster_id, early)
    if tls is None:
        return await connect(None, ())
    parsed = parse_dial(address)
    if parsed.kind in ("tcp", "tcp6"):
        session = tls.session_to(parsed.host)
        try:
            return await connect(session, tls.handshake_pairs)
        except NotAppended:
            if session.refusal:
                raise PeerRefused(f"{plain_address(address)}: {session.refusal}") from None
            if not (session.was_hung_up and tls.allow_plaintext):
                raise
    elif parsed.kind != "unix":
        raise BadConfiguration(f"{address!r} would not use the credentials; write HOST:PORT")
    return await connect(None, tls.handshake_pairs)


async def _connect(
    reactor: Any,
    address: str,
    timeout_seconds: float,
    cluster_id: str,
    early: Early,
    session: TlsSession | None,
    pairs: Sequence[tuple[bytes, bytes]],
) -> ClientConnection:
    connection = ClientConnection(reactor)
    connection.tls = session
    factory = Factory.forProtocol(lambda: connection)
    factory.noisy = False
    endpoint = client_endpoint(reactor, address, timeout_seconds)
    try:
        await _cancellable(endpoint.connect(factory))
    except (defer.CancelledError, ConnectingCancelledError) as error:
        # Twisted's own error would mean a node that cannot be reached: the next one would be
        # dialled.
        raise defer.CancelledError from error
    except Exception as error:
        raise cannot_connect(address, error) from error
    try:
        connection.handshake = await perform_handshake(
            connection, cluster_id, timeout_seconds, pairs, early
        )
    except BaseException as error:
        connection.close()
        if isinstance(error, NotAppended | PeerRefused):
            raise handshake_failed(address, error, session is not None) from None
        raise
    connection.has_handshake = True
    return connection


def _cancellable(attempt: Deferred[Any]) -> Deferred[Any]:
    """Let `attempt` fail with `CancelledError` when it is cancelled.

    Twisted 24.11 reports a cancelled name lookup as a name that does not exist.
    """

    def cancel(_: object) -> None:
        cancelled.append(True)
        attempt.cancel()

    cancelled: list[bool] = []
    result: Deferred[Any] = Deferred(cancel)
    attempt.addErrback(lambda failure: defer.fail(defer.CancelledError()) if cancelled else failure)
    attempt.chainDeferred(result)
    return result


async def perform_handshake(
    connection: ClientConnection,
    cluster_id: str,
    seconds: float,
    pairs: Sequence[tuple[bytes, bytes]] = (),
    early: Early = None,
) -> Handshake:
    """Greet the other end; raise `PeerRefused` if it is not the right node."""
    answered = connection.ask([hello_box(cluster_id, pairs)], read_handshake, False, seconds)
    if early is not None:
        early(connection)
    connection.flush()
    handshake: Handshake = await answered
    check_hello(handshake.version, handshake.cluster_id, cluster_id)
    return handshake
