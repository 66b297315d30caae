"""The table of questions agrees with the interfaces, and with the methods that users call."""

from __future__ import annotations

import inspect
from typing import Any

import pytest
import pytest_twisted

from raft import RaftClient, RaftService, api, errors
from raft.interfaces import IClientService, IRescueService, IWaitService
from raft.internal_interfaces import IUpgradeService
from raft.transport import commands
from raft.transport.client.dialling import dial
from raft.transport.commands import Question

ANSWERED = [question for question in commands.QUESTIONS if question is not commands.Hello]
BY_HAND = {commands.Write, commands.Read, commands.Wait}
ROLES = {
    "reader": {"Status", "Leader", "Read", "Wait"},
    "writer": {"Write", "OpenSession", "KeepSessions", "CloseSessions"},
}
UNKNOWN = bytes(16)


def arguments_of(question: type[Question]) -> set[str]:
    """Return the names of a question's arguments, but for its time-out."""
    return {name.decode() for name, _ in question.arguments} - {"timeout_ms"}


@pytest.mark.parametrize("question", ANSWERED, ids=lambda question: question.__name__)
def test_each_question_tells_what_a_node_and_its_clients_must_know(
    question: type[Question],
) -> None:
    """Its role stands in the table itself, so that no new question gets one by mistake."""
    interfaces = [
        each
        for each in (IClientService, IRescueService, IUpgradeService, IWaitService)
        if question.method in each
    ]
    assert len(interfaces) == 1
    assert "role" in vars(question)
    listed = next((role for role, names in ROLES.items() if question.__name__ in names), "admin")
    assert question.role == listed
    assert question.takes.keys() <= arguments_of(question)
    if question not in BY_HAND:
        assert question.gives.keys() == {name.decode() for name, _ in question.response}
        taken = set(interfaces[0][question.method].positional) - {"timeout_seconds"}
        assert taken == arguments_of(question)


@pytest.mark.parametrize("owner", [RaftService, RaftClient])
@pytest.mark.parametrize("question", ANSWERED, ids=lambda question: question.__name__)
def test_a_public_method_takes_what_its_question_has(owner: type, question: type[Question]) -> None:
    """Only where a method of that name is public: a client's `backup` asks several questions."""
    method = getattr(owner, question.method, None)
    if method is None or (owner, question) in {
        # The session of a client is its own affair; and it asks any server for its status.
        (RaftClient, commands.OpenSession),
        (RaftClient, commands.Status),
        (RaftClient, commands.TakeSnapshot),
        # That one takes the batches of this process.
        (RaftService, commands.Read),
    }:
        return
    parameters = set(inspect.signature(method).parameters) - {"self", "timeout"}
    assert parameters == arguments_of(question)


@pytest.mark.parametrize(
    ("question", "arguments", "expected"),
    [
        (commands.OpenSession, {"nonce": b"short"}, errors.BadCommand),
        (commands.KeepSessions, {"sessions": b"\xc1"}, errors.BadCommand),
        (commands.SetConfiguration, {"members": b"\x90", "replace": True}, errors.BadConfiguration),
        (commands.GetEntry, {"index": 1 << 40}, errors.NotFound),
        (commands.TransferLeadership, {"target": "nobody"}, errors.BadConfiguration),
        (commands.BackupPiece, {"name": "none", "number": 0}, errors.NotFound),
        (commands.BeginRestore, {"id": b"", "meta": b""}, errors.BadCommand),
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
    question: type[Question], arguments: dict[str, Any], expected: type[errors.RaftError]
) -> None:
    from twisted.internet import reactor

    (name,) = await api.test_cluster(size=1)
    try:
        status: dict[str, Any] = api.status(name)
        client = await dial(reactor, status["members"][0]["client_address"], 5.0)
        with pytest.raises(errors.RaftError) as caught:
            await client.call(question, **arguments)
        client.close()
    finally:
        await api.stop_node(name)
    assert type(caught.value) is expected
    assert isinstance(caught.value, question.raises)
