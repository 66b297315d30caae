"""`raft status` and other commands give the advice that is right for the situation."""

from __future__ import annotations

import pytest

from raft.cli.all_nodes import Row, of_one_cluster
from raft.cli.main import run
from raft.cli.status import _print_problems, _print_stale_endpoints, problems_in
from raft.client.route import FoundCluster
from raft.objects.cli.data import set_
from raft.ops.problems import problems
from tests.ops.statuses import NEW_CA, OLD_CA, status_with


def commands(found):
    return [step["run"] for each in found for step in each["remedy"]]


@pytest.mark.parametrize(
    ("more", "option"),
    [
        ([], "--dry-run"),
        ([("voter", "follower"), ("voter", "unreachable")], "--survey"),
        ([("voter", "unreachable"), ("voter", "unreachable")], "--survey"),
        ([("learner", "learner")], "--survey"),
    ],
)
def test_no_node_is_offered_for_a_recovery_while_another_may_have_more(more, option):
    status = status_with("no-majority")
    own, _, lost = status["members"]
    others = [lost | {"id": str(at), "role": it[0], "state": it[1]} for at, it in enumerate(more)]
    status["members"] = [own, lost | {"id": "b"}, lost, *others]
    offered = [each for each in commands(problems(status)) if "raft recover" in each]
    assert offered == [f"raft recover {option} /data"]


@pytest.mark.parametrize(
    ("voters", "former", "kinds"), [(1, "abc", ["no-spare"]), (3, "abc", []), (1, "a", [])]
)
def test_a_recovery_that_has_left_one_voter_is_a_warning(voters, former, kinds):
    status = status_with() | {"recovered": {"previous_members": list(former)}}
    status |= {"voters": voters, "voters_up": voters, "voters_needed": voters // 2 + 1}
    assert [each["kind"] for each in problems(status)] == kinds


@pytest.mark.parametrize("order", [1, -1])
def test_a_node_that_missed_a_recovery_is_told_to_join_again(order, capsys):
    """It has not reached the recovered node, and so would advise a second recovery itself."""
    recovered = status_with() | {"cluster_id": "c+1", "commit_index": 9, "problems": []}
    del recovered["members"][1:]
    former = status_with("no-majority") | {"id": "b", "cluster_id": "c", "commit_index": 9}
    former |= {"role": "follower", "problems": problems(former)}
    rows = [Row("a:1", "a", recovered), Row("b:1", "b", former)][::order]
    rows = list(of_one_cluster(rows, FoundCluster()))
    assert commands(problems_in(rows)) == [
        "raft rejoin --config b.toml -e unix:/clients --cluster c"
    ]
    _print_stale_endpoints(rows, "orders")
    assert not capsys.readouterr().out


@pytest.mark.parametrize(("damaged", "has_more"), [("bc", False), ("b", True)])
def test_a_majority_that_damage_has_cost_is_regained_by_a_repair(damaged, has_more):
    status = status_with("no-majority")
    own, _, lost = status["members"]
    status["members"] = [own, lost | {"id": "b"}, lost | {"id": "c"}]
    rows = [Row("a:1", "a", status | {"problems": problems(status)})]
    for id in damaged:
        said = {"id": id, "role": "diverged", "diverged": {id: 1}, "database_damaged": True}
        rows.append(Row(f"{id}:1", id, said))
    first, *more = next(it for it in problems_in(rows) if it["kind"] == "no-majority")["remedy"]
    assert first["say"].startswith("First repair the damaged database of b")
    assert bool(more) == has_more


OLD, NEW, BOTH = [OLD_CA], [NEW_CA], [NEW_CA, OLD_CA]


@pytest.mark.parametrize(
    ("files", "blamed"),
    [
        ([(OLD, BOTH), (OLD, OLD), (OLD, OLD)], []),
        ([(NEW, BOTH), (OLD, BOTH), (OLD, OLD)], ["c"]),
        ([(NEW, BOTH), (NEW, BOTH), (OLD, BOTH)], []),
        ([(NEW, NEW), (NEW, NEW), (OLD, BOTH)], ["c"]),
        ([(OLD, OLD), (NEW, NEW), (NEW, NEW)], ["a"]),
        ([(NEW, NEW), (NEW, NEW), (None, None)], []),
        ([([OLD_CA, {"name": "CN=new", "key": ""}], BOTH), (NEW, NEW), (NEW, NEW)], []),
    ],
)
def test_the_node_that_missed_a_step_of_a_rotation_is_named(files, blamed):
    status = status_with()
    for member, (signed_by, trusts) in zip(status["members"], files, strict=True):
        member |= {"signed_by": signed_by, "trusts": trusts}
    assert [each["node"] for each in problems(status)] == blamed


def test_a_node_of_an_earlier_release_whose_ca_the_command_refuses_is_named():
    rows = [Row("a:1", "a", status_with() | {"problems": []}), Row("c:1", "c", is_untrusted=True)]
    assert [(each["kind"], each["node"]) for each in problems_in(rows)] == [("authority", "c")]


def test_nodes_that_give_no_answer_may_be_busy(capsys):
    _print_problems([Row("a:1", error="no answer")])
    assert "migration" in " ".join(capsys.readouterr().out.split())


def test_five_hosts_get_five_files_unless_the_count_is_given(tmp_path, capsys):
    hosts = [word for number in range(5) for word in ("--host", f"db{number}.example")]
    words = ["init", str(tmp_path), "--allow-plaintext", *hosts]
    assert run([*words, "--nodes", "3"]) == 2
    assert "--nodes" in capsys.readouterr().err
    assert run(words) == 0
    assert len(list(tmp_path.glob("node?.toml"))) == 5


def test_empty_nodes_that_the_survivor_has_not_met_yet_are_not_blamed_on_the_network():
    survivor = status_with("no-majority")
    rows = [Row("a:1", "a", survivor | {"problems": problems(survivor)})]
    for id in "bc":
        empty = survivor | {"id": id, "members": []}
        rows.append(Row(f"{id}:1", id, empty | {"problems": problems(empty)}))
    assert "raft recover --survey /data" in commands(problems_in(rows))


def test_a_negative_number_with_an_exponent_is_no_option_of_data_set() -> None:
    given = set_.make_context("set", ["readings", "-2e3", "-1e-05", "-t", "5"]).params
    assert (given["words"], given["timeout_seconds"]) == (("-2e3", "-1e-05"), 5)
