"""What a node judges from its status, and what its page remembers."""

from __future__ import annotations

import re
import shlex
from collections import deque
from pathlib import Path

import pytest

from raft.ops.chronicle import EVENT_SECONDS, MOST_EVENTS, SAMPLES, Chronicle
from raft.ops.histogram import Histogram
from raft.ops.problems import KINDS, problems, seen_from_outside, verdict
from raft.ops.problems.kinds import DECLARED
from raft.transport.handshake import _left_behind
from raft.transport.rejections import (
    PeerRefusal,
    Rejection,
    RejectionKind,
)
from tests.cli.parsing import parse
from tests.ops.statuses import refused, status_with


@pytest.mark.parametrize("kind", KINDS)
def test_each_problem_is_found_alone_and_its_commands_exist(kind: str) -> None:
    assert problems(status_with()) == []
    answered = ["it's $(odd)"] if kind == "cut-off" else []
    (found,) = seen_from_outside(problems(status_with(kind, "it's $(odd)")), answered, {})
    assert found["kind"] == kind
    assert found["effect"]
    assert found["remedy"]
    for step in found["remedy"]:
        words = shlex.split(step["run"])
        if words[:1] == ["raft"]:
            parse(words[1:])


def test_the_manual_has_a_remedy_for_each_problem() -> None:
    page = (Path(__file__).parents[2] / "docs/reference/status.md").read_text("utf-8")
    rows = [
        (kind, level, title.replace("`", ""))
        for level, section in re.findall(r"(?s)### Level (\w+)\n(.*?)(?=\n#)", page)
        for kind, title in re.findall(r"(?m)^\| `(\S+)` \| (.+) \| .+ \|$", section)
    ]
    assert rows == [
        (each.name, each.level, each.title.format(id="node3")) for each in KINDS.values()
    ]


def test_the_order_of_the_kinds_does_not_depend_on_that_of_the_imports() -> None:
    assert len({(each.level, each.rank) for each in KINDS.values()}) == len(DECLARED)


def test_a_status_of_another_release_may_have_more_keys_or_fewer() -> None:
    status = status_with("disk-full")
    expected = problems(status)
    for each in (status, *status["members"]):
        del each["tick_error"]
        each |= {"later_key": [1], "log_bytes": "a later type"}
    assert problems(status) == expected != []


def test_the_worst_problem_is_the_first() -> None:
    found = problems(status_with("disk-full") | {"snapshot_error": "no room"})
    assert [each["kind"] for each in found] == ["disk-full", "snapshot"]


@pytest.mark.parametrize("kind", ["failed", "removed", "no-cluster"])
def test_a_node_outside_the_cluster_gives_no_verdict_on_it(kind: str) -> None:
    assert verdict(status_with(kind)) == "This node serves no writes or reads."


def test_what_follows_from_a_full_disk_is_no_further_problem() -> None:
    status = status_with("behind")
    status["members"][2] |= {"storage_full": True, "snapshot_error": "no room"}
    assert [each["kind"] for each in problems(status)] == ["disk-full"]


@pytest.mark.parametrize("kind", ["held", "expired", "client-port", "members", "slow"])
def test_every_outage_has_a_remedy(kind: str) -> None:
    (found,) = problems(status_with("outage") | {"outage": {"kind": kind, "cause": "so"}})
    assert found["remedy"][0]["say"]


def commands_for(status: dict) -> str:
    return "\n".join(step["run"] for each in problems(status) for step in each["remedy"])


def without_majority(*refusals: PeerRefusal | None) -> dict:
    """Return the status of `a`, which reaches neither `b` nor `c`."""
    status = status_with() | {"voters_up": 1, "leader": ""}
    for member, refusal in zip(status["members"][1:], refusals, strict=True):
        member["state"] = "unreachable"
        if refusal is not None:
            member |= refused(refusal.rejection.kind.value, refusal.stale_node("a", member["id"]))
    return status


WIPED = Rejection(RejectionKind.STALE_DIRECTORY, "any text")


@pytest.mark.parametrize(
    "refusal",
    [
        PeerRefusal(WIPED, is_by_peer=True),
        PeerRefusal(_left_behind("old+new", "old"), is_by_peer=True),
        PeerRefusal(_left_behind("old", "old+new"), is_by_peer=False),
    ],
)
def test_one_refusal_tells_an_outdated_node_to_join_again_and_spares_the_other(refusal) -> None:
    told = commands_for(without_majority(refusal, None))
    assert "raft rejoin --config a.toml" in told
    assert not re.search(r"recover|remove b|b\.toml", told)


@pytest.mark.parametrize(
    "refusal",
    [
        PeerRefusal(WIPED, is_by_peer=False),
        PeerRefusal(_left_behind("old+new", "old"), is_by_peer=False),
        PeerRefusal(_left_behind("old", "old+new"), is_by_peer=True),
    ],
)
def test_the_only_node_with_good_data_is_never_told_to_drop_it(refusal: PeerRefusal) -> None:
    told = commands_for(without_majority(refusal, refusal))
    assert told.startswith("raft recover --dry-run")
    assert not re.search(r"remove a|a\.toml|twistd", told)


def test_a_survivor_without_its_directory_is_not_told_to_stop_and_recover() -> None:
    refusal = PeerRefusal(WIPED, is_by_peer=False)
    status = without_majority(refusal, refusal) | {"directory_lost": True}
    assert "raft recover" not in commands_for(status)


def test_no_side_of_two_recoveries_is_told_to_drop_its_data() -> None:
    refusal = PeerRefusal(_left_behind("old+one", "old+two"), is_by_peer=True)
    assert "join" not in commands_for(without_majority(refusal, refusal))


@pytest.mark.parametrize(("kind", "is_advised"), [("other", False), ("tls", True)])
def test_advice_about_certificates_follows_the_kind_and_not_the_text(kind, is_advised):
    status = status_with("unreachable")
    text = "refused: it is node certificates-1, not c: check the addresses"
    status["members"][2] |= refused(kind, "") | {"refusal": text}
    assert ("raft certs" in commands_for(status)) is is_advised


def test_two_voters_are_advised_to_promote_their_learner():
    status = status_with("no-spare")
    assert "raft join" in commands_for(status)
    status["members"][2] |= {"state": "learner"}
    assert "raft member promote c" in commands_for(status)


@pytest.mark.parametrize("role", ["learner", "joining"])
def test_a_missing_member_without_a_vote_needs_no_replacement(role: str) -> None:
    status = status_with("unreachable")
    status["members"][2]["role"] = role
    assert "--replace" not in commands_for(status)
    assert "fail" not in problems(status)[0]["effect"]


def test_an_expired_certificate_is_named_though_its_node_cannot_tell() -> None:
    errors = {"c": "the certificate of c is not accepted: certificate has expired"}
    (found,) = seen_from_outside([], ["a", "b"], errors, expired=["c"])
    assert (found["kind"], found["node"]) == ("expired", "c")
    (found,) = seen_from_outside([], ["a", "b"], errors, leaders=["c"], expired=["c"])
    assert (found["kind"], found["remedy"][0]["run"]) == ("outage", "raft certs renew DIRECTORY")


def test_a_leader_in_a_slow_call_is_not_blamed_on_the_firewall_first():
    slow = {"kind": "slow-call", "node": "c", "level": "warning"}
    for found, word in (([slow], "version switch"), ([], "firewall")):
        outage = seen_from_outside(found, ["a", "b"], {"c": "timed out"}, leaders=["c"])[0]
        assert word in outage["remedy"][0]["say"]


@pytest.mark.parametrize("is_seen", [True, False])
def test_the_time_without_a_leader_begins_when_the_old_one_was_last_heard(is_seen: bool) -> None:
    chronicle = Chronicle(0.0)
    chronicle.take(status_with(), 1.0)
    if is_seen:
        chronicle.take(status_with("election") | {"leaderless_seconds": 0.4}, 10.4)
    chronicle.take(status_with() | {"leader": "b", "term": 3, "leaderless_seconds": 0.5}, 10.5)
    assert [
        (each["at"], each["until"], each["text"]) for each in chronicle.history()["events"]
    ] == [
        (0.0, 10.0, "a leads, term 2"),
        (10.0, 10.5, "No leader"),
        (10.5, None, "b elected leader, term 3, after 500 ms without one"),
    ]


def test_members_come_and_go() -> None:
    chronicle = Chronicle(0.0)
    chronicle.take(status_with(), 1.0)
    told = [each["text"] for each in chronicle.take(status_with("", "d"), 2.0)]
    assert told == ["c removed from the cluster", "d joined the cluster"]
    chronicle.take({"id": "a", "role": "diverged", "diverged": {"a": 7}}, 3.0)
    assert [each["state"] for each in chronicle.state["members"]] == ["set-aside", *2 * ["unknown"]]


def test_a_member_that_flaps_fills_no_memory() -> None:
    chronicle = Chronicle(0.0)
    for second in range(1201):
        chronicle.take(status_with("unreachable" if second % 2 else ""), second)
    assert len(chronicle.history()["events"]) <= MOST_EVENTS + 1
    assert len(chronicle.history()["samples"]) == SAMPLES
    chronicle.take(status_with(), 1201 + EVENT_SECONDS)
    assert [each["kind"] for each in chronicle.history()["events"]] == ["leads"]


def test_a_histogram_counts_what_is_at_most_each_bound() -> None:
    histogram, queue = Histogram((1, 2, 4)), deque([9.0, 2, 1, 3])
    assert [histogram.drain(queue), histogram.drain(queue)] == [[1, 2, 3, 9], []]
    assert (histogram.counts, histogram.count, histogram.total) == ([1, 2, 3], 4, 15)


def test_the_missing_voter_may_be_one_that_a_change_removes() -> None:
    (found,) = problems(status_with() | {"voters_up": 1, "leader": ""})
    assert "a voter that is being removed is missing" in found["effect"]


def test_a_diverged_node_is_not_also_blamed_on_the_network():
    found = [
        {"kind": kind, "node": "node2", "level": "critical", "effect": ""}
        for kind in ("diverged", "unreachable")
    ]
    assert seen_from_outside(found, ["node2"], {}) == found[:1]


@pytest.mark.parametrize(
    ("voters", "up", "command"),
    [(3, 2, "raft join"), (4, 3, "raft member remove c"), (5, 4, "raft join"), (5, 3, "remove c")],
)
def test_a_lost_voter_is_to_be_removed_if_that_makes_the_cluster_safer(voters, up, command):
    counts = {"voters": voters, "voters_up": up, "voters_needed": voters // 2 + 1}
    (problem,) = problems(status_with("unreachable") | counts)
    assert command in problem["remedy"][-1]["run"]


def test_a_low_quota_of_one_member_is_named_and_nothing_is_to_be_deleted():
    status = status_with() | {"state_bytes": 300_000, "quota_bytes": 200_000}
    for member, offer in zip(status["members"], (1 << 30, 1 << 30, 200_000), strict=True):
        member["quota_bytes"] = offer
    (found,) = problems(status)
    assert found["title"] == "The state has reached the quota of c"
    assert [each["say"][:6] for each in found["remedy"]] == ["Give c"]
    for member in status["members"][:2]:
        member["quota_bytes"] = 210_000
    assert problems(status)[0]["remedy"][0]["say"].startswith("Delete")


@pytest.mark.parametrize(
    ("kind", "meanwhile", "command"),
    [
        ("unreachable", {"target": ["a", "b", "d"]}, "raft join"),
        ("refused", {"joint": True}, "raft member"),
        ("moved", {"target": ["a", "b", "c", "d"]}, "raft member"),
        ("snapshot", {"receiving_backup": True}, "raft snapshot"),
    ],
)
def test_a_long_operation_postpones_the_commands_that_it_would_refuse(kind, meanwhile, command):
    assert command in str(problems(status_with(kind)))
    said = str(problems(status_with(kind) | meanwhile))
    assert (command in said, "Wait for its end" in said) == (False, True)


def test_no_join_is_advised_before_a_move_is_registered() -> None:
    said = str(problems(status_with("moved") | {"voters": 2}))
    assert ("raft join" in said, "raft member move" in said) == (False, True)
