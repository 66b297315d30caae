"""No error class and no result of an application stops a node, or is reported as what it is not."""

from __future__ import annotations

from dataclasses import make_dataclass
from ipaddress import IPv4Address
from typing import Any

import msgspec
import pytest

from raft.codec import PLAIN, Codec
from raft.errors import CommandError, CommandFailed, NotFound, ResultDropped, StateMachineFailed
from raft.node.requests.answers import error_of, pack_outcomes
from raft.replica import Replica, Result
from raft.replica.error_facts import digest_text, encoded_error
from raft.testing import InProcessCluster, SimCluster
from raft.transport.arguments import unpack_results
from tests.replica import odd_outcomes as odd
from tests.replica.odd_outcomes import CODEC, ERRORS, RESULTS, Hooked, Odd, log_of, subclass


def outcomes_of(name: str) -> tuple[list[Result], Result]:
    """Return a leader's outcomes of the command and of the query; a follower must agree."""
    leader, follower = Replica(Odd(), CODEC), Replica(Odd(), CODEC)
    written = leader.apply(log_of(name), 0, 2, 5, float("inf")).results
    follower.apply(log_of(name), deadline=float("inf"))
    assert (len(written), leader.digest) == (3, follower.digest)
    return written, leader.query(PLAIN.encode(name))


@pytest.mark.parametrize("name", ERRORS)
def test_every_subclass_of_command_error_is_a_refusal(name: str) -> None:
    written, read = outcomes_of(name)
    for error in map(error_of, (*written, read)):
        assert (type(error), error.reason, error.detail) == (CommandError, *ERRORS[name][1:])


@pytest.mark.parametrize("name", RESULTS)
def test_a_result_that_cannot_be_encoded_is_dropped_and_not_refused(name: str) -> None:
    written, read = outcomes_of(name)
    assert [type(error_of(each)) for each in (*written, read)] == [
        *[ResultDropped] * 3,
        CommandFailed,
    ]


def test_the_caller_learns_which_field_cannot_be_encoded_but_no_key() -> None:
    lease = make_dataclass("Lease", ["device", "address"])("laptop", IPv4Address(1))
    machine = type(
        "Leases",
        (Odd,),
        dict.fromkeys(["apply", "query"], lambda _, given, context=None: {"key": [lease]}),
    )
    with InProcessCluster(machine, nodes=1) as cluster:
        for call in cluster.client().write, cluster.client().read:
            with pytest.raises((ResultDropped, CommandFailed)) as caught:
                cluster.run(call(1))
            assert "result[...][...].address has the type IPv4Address" in str(caught.value)


def test_digest_and_session_sizes_are_those_of_earlier_releases() -> None:
    """The figures are of version 0.1, for all of these outcomes that did not stop it."""
    replica = Replica(Odd(), CODEC)
    replica.apply(log_of(*list(ERRORS)[:8], *list(RESULTS)[:5]), deadline=float("inf"))
    (session,) = replica.sessions
    assert (replica.digest, session.size_bytes) == (0x25492B69EB4F6F0A, 578)


def test_a_retry_corrects_the_refusal_that_an_earlier_release_has_stored() -> None:
    replica, log = Replica(Odd(), CODEC), log_of("object")
    offset = 0
    while replica.last_applied < 3:
        offset = replica.apply(log, offset, deadline=0).offset
    (session,) = replica.sessions
    session.results[0] = encoded_error(CommandFailed("object as a result"))
    assert replica.apply(log, offset, 4, 5).results[0][0] == ResultDropped.code


def test_a_subclass_keeps_the_code_of_another_refusal() -> None:
    assert type(error_of(encoded_error(subclass(NotFound, CommandError)("gone")))) is NotFound


def test_the_address_of_a_reason_is_no_part_of_the_digest() -> None:
    one, other = CommandError(object()), CommandError(object())
    assert digest_text(one) == digest_text(other)


@pytest.mark.parametrize("kind", [MemoryError, KeyboardInterrupt, SystemExit])
def test_a_fault_of_the_host_during_encoding_stops_the_node_instead_of_diverging(
    kind: type[BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    error = subclass(reason=property(odd.raises(kind)), **odd.SKIPPED)
    monkeypatch.setitem(RESULTS, "result", lambda: Hooked(kind))
    monkeypatch.setitem(ERRORS, "refusal", (error, "", ""))
    for name in "result", "refusal":
        with pytest.raises(StateMachineFailed, match=kind.__name__):
            Replica(Odd(), CODEC).apply(log_of(name), deadline=float("inf"))


def test_a_query_that_its_own_type_refuses_stops_no_node() -> None:
    class Seat(msgspec.Struct):
        name: str

        def __post_init__(self) -> None:
            raise ERRORS["slotted"][0]() if self.name else KeyError()

    replica = Replica(Odd(), Codec(Seat))
    answers: Any = replica.answers([PLAIN.encode({"name": name}) for name in ("A1", "")])
    assert [type(error_of(each)) for each in answers] == [CommandError, CommandFailed]


def test_a_result_that_cannot_be_decoded_costs_no_other_command_its_result() -> None:
    dict_as_key = b"\x81\x80\x01"
    first, dropped, last = unpack_results(
        pack_outcomes([("", b"\x01"), ("", dict_as_key), ("", b"\x03")])
    )
    assert (first, type(dropped), last) == (1, ResultDropped, 3)


def test_a_simulated_cluster_answers_as_a_real_one() -> None:
    with SimCluster(Odd, codec=CODEC) as cluster:
        for name in ERRORS:
            with pytest.raises(CommandError):
                cluster.write(name)
        for name in RESULTS:
            with pytest.raises(ResultDropped):
                cluster.write(name)
