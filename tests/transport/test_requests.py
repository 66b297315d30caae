"""The table of questions agrees with the interfaces, and with the methods that users call."""

from __future__ import annotations

import inspect
from typing import Any

import pytest
import pytest_twisted

from raft import RaftClient, RaftService, api, errors
from raft.interfaces import IClientService, IRescueService, IWaitService
from raft.internal_interfaces import IHoldService, IUpgradeService
from raft.transport import commands
from raft.transport.client.dialling import dial
from raft.transport.commands import Question

ANSWERED = [declaration for declaration in commands.QUESTIONS if declaration is not commands.Hello]
BY_HAND = {commands.Write, commands.Read, commands.Wait}
ROLES = {
    "reader": {"Status", "Leader", "Read", "Wait"},
    "writer": {"Write", "OpenSession", "KeepSessions", "CloseSessions"},
}
UNKNOWN = bytes(16)


def arguments_of(declaration: type[Question]) -> set[str]:
    """Return the names of a question's arguments, but for its time-out and its target."""
    return {name.decode() for name, _ in declaration.arguments} - {"timeout_ms", "to"}


@pytest.mark.parametrize("declaration", ANSWERED, ids=lambda declaration: declaration.__name__)
def test_each_question_tells_what_a_node_and_its_clients_must_know(
    declaration: type[Question],
) -> None:
    """Its role stands in the table itself, so that no new question gets one by mistake."""
    interfaces = [
        each
        for each in (IClientService, IRescueService, IHoldService, IUpgradeService, IWaitService)
        if declaration.method in each
    ]
    assert len(interfaces) == 1
    assert "role" in vars(declaration)
    listed = next((role for role, names in ROLES.items() if declaration.__name__ in names), "admin")
    assert declaration.role == listed
    assert declaration.takes.keys() <= arguments_of(declaration)
    if declaration not in BY_HAND:
        assert declaration.gives.keys() == {name.decode() for name, _ in declaration.response}
        taken = set(interfaces[0][declaration.method].positional) - {"timeout_seconds"}
        assert taken == arguments_of(declaration)


@pytest.mark.parametrize("owner", [RaftService, RaftClient])
@pytest.mark.parametrize("declaration", ANSWERED, ids=lambda declaration: declaration.__name__)
def test_a_public_method_takes_what_its_question_has(
    owner: type, declaration: type[Question]
) -> None:
    """Only where a method of that name is public: a client's `backup` asks several questions."""
    method = getattr(owner, declaration.method, None)
    if method is None or (owner, declaration) in {
        # The session of a client is its own affair; and it asks any server for its status.
        (RaftClient, commands.OpenSession),
        (RaftClient, commands.Status),
        (RaftClient, commands.TakeSnapshot),
        # Only an operator's command accepts a loss.
        (RaftService, commands.TakeSnapshot),
        # That one takes the batches of this process.
        (RaftService, commands.Read),
    }:
        return
    parameters = set(inspect.signature(method).parameters) - {"self", "timeout"}
    assert parameters == arguments_of(declaration)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("declaration", "arguments", "expected"),
    [
        (commands.OpenSession, {"nonce": b"short"}, errors.BadCommand),
        (commands.KeepSessions, {"sessions": b"\xc1"}, errors.BadCommand),
        (commands.SetConfiguration, {"members": b"\x90", "replace": True}, errors.BadConfiguration),
        (commands.GetEntry, {"index": 1 << 40}, errors.NotFound),
        (commands.TransferLeadership, {"target": "nobody"}, errors.BadConfiguration),
        (commands.BackupPiece, {"name": "none", "number": 0}, errors.NotFound),
        (commands.BeginRestore, {"id": b"", "meta": b""}, errors.BadCommand),
        (commands.BeginHeldRestore, {"id": UNKNOWN, "meta": b""}, errors.BadBackup),
        (commands.BeginRestore, {"id": UNKNOWN, "meta": b""}, errors.BadBackup),
        (
            commands.RestorePiece,
            {"id": UNKNOWN, "offset": 0, "piece": b"x"},
            errors.RestoreAbandoned,
        ),
        (
            commands.EndRestore,
            {"id": UNKNOWN, "size_bytes": 0, "digest": bytes(32)},
            errors.RestoreAbandoned,
        ),
        (commands.Skip, {"index": 1}, errors.Refused),
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_node_answers_with_the_errors_of_the_table(
    declaration: type[Question], arguments: dict[str, Any], expected: type[errors.RaftError]
) -> None:
    from twisted.internet import reactor

    (name,) = await api.test_cluster(size=1)
    try:
        status: dict[str, Any] = api.status(name)
        client = await dial(reactor, status["members"][0]["client_address"], 5.0)
        with pytest.raises(errors.RaftError) as caught:
            await client.call(declaration, **arguments)
        client.close()
    finally:
        await api.stop_node(name)
    assert type(caught.value) is expected
    assert isinstance(caught.value, declaration.raises)
