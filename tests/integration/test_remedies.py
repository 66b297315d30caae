"""The status is a runbook: each problem raises an alert, and each printed command works.

A new kind of problem needs a row in `RUNBOOK`.
"""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Callable
from itertools import permutations
from pathlib import Path

import click
import pytest
import yaml
from attrs import Factory, frozen

import raft
from raft.cli import main
from raft.cli.all_nodes import Row as NodeRow
from raft.cli.rejoin import _check_stopped
from raft.cli.status import problems_in
from raft.errors import Refused
from raft.ops.problems import KINDS, problems, seen_from_outside
from tests.integration.incidents import certificates, classes, disks, machines, members
from tests.integration.incidents.pairs import PAIRS
from tests.integration.incidents.scene import Scene, form_of, until
from tests.integration.incidents.scene import scene as scene
from tests.integration.test_full_disk import fill_up
from tests.ops.statuses import PROBLEMS, status_with
from tests.ops.test_deploy import DEPLOY, run

PACKAGE = Path(raft.__file__).parent


@frozen
class Row:
    """What an operator gets for one kind of problem.

    Attributes:
        alert: the shipped alert that it raises.
        metrics: what a node reports meanwhile, if the alert does not look at `raft_problems`.
        incident: causes it in a real cluster, and ends it by its remedy. A remedy with a `raft`
            command must have an incident.
    """

    alert: str = "RaftProblem"
    metrics: dict[str, float] = Factory(dict)
    incident: Callable[[Scene], None] | None = None


CRITICAL = "RaftCriticalProblem"
NO_LEADER = {"alert": "RaftNoLeader", "metrics": {"raft_leader_known": 0}}
FULL = {"alert": "RaftDiskFull", "metrics": {"raft_storage_full": 1}}
NOT_LOADED = Row("RaftCertificateNotLoaded", {"raft_tls_reload_failed": 1})

RUNBOOK = {
    "no-majority": Row(**NO_LEADER, incident=members.most_nodes_are_down),
    "founding": Row(**NO_LEADER),
    "split": Row("RaftSecondCluster", incident=members.a_node_is_recovered_beside_the_majority),
    "refused": Row(CRITICAL, incident=members.a_volume_is_lost),
    "outage": Row("RaftWritesAndReadsFail", {"raft_reads_work": 0, "raft_leader_known": 1}),
    "no-writes": Row("RaftWritesFail", {"raft_writes_work": 0, "raft_reads_work": 1}),
    "failed": Row("RaftNodeFailed", {"raft_failed": 1}),
    "diverged": Row("RaftDataDiffers", {"raft_diverged_index": 7}, machines.a_node_has_diverged),
    "disputed": Row("RaftDataDiffers", {"raft_disputed_index": 7}, machines.all_nodes_differ),
    "changed-replay": Row(CRITICAL),
    "directory-lost": Row(**FULL, incident=disks.directories_are_deleted),
    "disk-full": Row(**FULL, incident=disks.a_disk_is_full),
    "damaged-log": Row(CRITICAL, incident=disks.a_log_is_damaged),
    "damaged-database": Row(CRITICAL),
    "unusable-fields": Row(CRITICAL, incident=classes.a_migration_is_not_finalized),
    "quota-full": Row("RaftMemoryShort"),
    "held": Row(CRITICAL, incident=members.a_node_is_held),
    "expired": Row(
        "RaftCertificateEnds",
        {"raft_tls_expires_seconds": -1},
        incident=certificates.certificates_have_expired,
    ),
    "snapshots-differ": Row(
        "RaftSnapshotsDiffer", incident=machines.the_states_differ_but_not_the_results
    ),
    "snapshot-doubt": Row(incident=machines.snapshots_lose_data),
    "removed": Row(incident=members.a_node_was_removed),
    "no-cluster": Row(incident=members.a_new_node_waits),
    "election": Row(**NO_LEADER, incident=members.an_election_takes_long),
    "unreachable": Row(incident=members.a_node_is_down),
    # Only the command line can tell it from `unreachable`, which is what the nodes report.
    "cut-off": Row(
        "RaftVoterMissing",
        {"raft_voters": 3, "raft_voters_up": 2},
        incident=members.a_firewall_cuts_a_node_off,
    ),
    "moved": Row(incident=members.a_node_has_moved),
    "no-marker": Row(),
    "cluster-name": Row(),
    "ticks-paused": Row(),
    "failed-command": Row(),
    "ticks": Row(),
    "switch-paused": Row(),
    "migration": Row(incident=classes.a_migration_fails),
    "rehearsal": Row(incident=classes.a_rehearsal_fails),
    "shrinking": Row(),
    "migrating": Row(),
    "index-fault": Row(),
    "observer": Row(incident=machines.a_service_and_an_observer_fail),
    "indexing": Row(),
    "index-rows": Row("RaftIndexRows", incident=classes.a_unique_index_finds_duplicates),
    "timers-held": Row("RaftTimersHeld", {"raft_timers_held": 1}, incident=classes.timers_fail),
    "limit": Row(
        "RaftLimitNear",
        {"raft_limit_used": 75, "raft_limit_maximum": 100},
        incident=classes.jobs_fail_and_reach_their_limit,
    ),
    "backlog": Row(
        "RaftJobBacklog",
        {"raft_queue_oldest_seconds": 600},
        incident=classes.jobs_wait_for_a_worker,
    ),
    "timers": Row("RaftTimersFailing", {"raft_failing_timers": 2}, classes.timers_fail),
    "orphaned-timers": Row(incident=classes.timers_fail),
    "jobs": Row("RaftJobsFailed", {"raft_failed_jobs": 2}, classes.jobs_fail_and_reach_their_limit),
    "engine-paused": Row(),
    "engines": Row(),
    "other-release": Row(),
    "quota": Row("RaftMemoryShort"),
    "low-disk": Row("RaftDiskShort"),
    "low-memory": Row("RaftMemoryShort"),
    "slow-disk": Row(incident=disks.a_disk_is_slow),
    "paused-calls": Row(),
    "blocking-query": Row(),
    "slow-call": Row(),
    "slow-reactor": Row(),
    "behind": Row("RaftNodeBehind", {"raft_behind_seconds": 31}),
    "snapshot": Row("RaftSnapshotFails", incident=machines.snapshots_fail),
    "snapshot-form": Row(),
    "snapshot-unchecked": Row(incident=machines.snapshots_cannot_be_checked),
    "authority": Row("RaftAuthoritiesDiffer", incident=certificates.a_node_misses_a_new_authority),
    "expires": Row(incident=certificates.a_certificate_expires),
    "client-expires": Row(
        "RaftClientCertificateEnds",
        {"raft_tls_client_expires_seconds": 9},
        incident=certificates.the_certificate_of_a_client_expires,
    ),
    "access": Row("RaftAccessFilesDiffer"),
    "access-file": NOT_LOADED,
    "reload": NOT_LOADED,
    "unencrypted": Row(incident=disks.a_node_does_not_encrypt),
    "plain-files": Row(),
    "other-callers": Row(),
    "no-spare": Row(incident=members.two_voters_are_left),
}


def commands_in(found):
    steps = (step["run"] for each in found for step in each["remedy"])
    return [each for each in steps if each.startswith("raft ")]


def test_each_kind_of_problem_has_a_row():
    assert set(RUNBOOK) == set(KINDS)


@pytest.mark.integration
def test_each_problem_raises_its_alert_and_no_other(tmp_path):
    def case(kind, row):
        series = {f'raft_problems{{job="a",kind="{kind}"}}': int(kind != "cut-off")}
        series |= {f'{name}{{job="a"}}': value for name, value in row.metrics.items()}
        check = {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": "65m",
            "exp_samples": [{"labels": f'{{alertname="{row.alert}"}}', "value": 1}],
        }
        given = [{"series": name, "values": f"{value}x70"} for name, value in series.items()]
        return {"name": kind, "interval": "1m", "input_series": given, "promql_expr_test": [check]}

    tests = [case(*each) for each in RUNBOOK.items()]
    rules = {"rule_files": [str(DEPLOY / "alerts.yaml")], "evaluation_interval": "5m"}
    (tmp_path / "t").write_text(yaml.dump({**rules, "tests": tests}))
    run("promtool", "test", "rules", tmp_path / "t")


@pytest.mark.parametrize("kind", KINDS)
def test_each_command_names_the_cluster_and_the_keys_and_some_test_runs_it(kind):
    encrypted = {"encryption_key": "01", "needed_keys": ["01"], "config_file": "/etc/a.toml"}
    answered = ["a", "c"] if kind == "cut-off" else ["a"]
    commands = commands_in(seen_from_outside(problems(status_with(kind) | encrypted), answered, {}))
    for line in commands:
        words, command = shlex.split(line)[1:], main.raft
        while isinstance(command, click.Group):
            command = command.get_command(None, words.pop(0))
        options = {name for each in command.params for name in each.opts}
        asks = "--replace" in words or "--replace" not in options
        if {"--yes", "--context"} <= options and asks:
            assert "--cluster" in words, line
        if "--encryption-keys" in options:
            assert {"--encryption-keys", "--config"} & set(words), line
    incident = RUNBOOK[kind].incident
    assert set(map(form_of, commands)) <= (incident.forms if incident else set())


INCIDENTS = [*dict.fromkeys(row.incident for row in RUNBOOK.values() if row.incident)]


def test_some_incident_runs_each_command_that_any_variant_of_a_remedy_has():
    files = [*PACKAGE.glob("ops/problems/*.py"), *PACKAGE.glob("*/monitoring.py")]
    texts = {text for each in files for text in re.findall('"(raft [^"]+)"', each.read_text())}
    # The name of a group alone is the prefix by which its commands are postponed.
    printed = {form_of(re.sub("{.*?}", " ", each)) for each in texts} - {"raft member"}
    assert "raft recover --survey" in printed
    assert printed <= {form for each in INCIDENTS for form in each.forms}


@pytest.mark.integration
@pytest.mark.deep
@pytest.mark.no_fork
@pytest.mark.deadline(300)
@pytest.mark.parametrize(
    ("incident", "scene"),
    [pytest.param(it, it.machine, id=it.__name__) for it in INCIDENTS + PAIRS],
    indirect=["scene"],
)
def test_the_printed_commands_run_and_end_the_problem(incident, scene):
    incident(scene)
    scene.is_well(*incident.leaves)
    assert {kind for kind, row in RUNBOOK.items() if row.incident is incident} <= scene.ended
    assert scene.printed | incident.forms <= scene.followed
    scene.check_its_data()


# Two problems at once.

LIKELY = {
    "unreachable": "gone",
    "refused": "gone",
    "diverged": "gone",
    "damaged-database": "gone",
    "disk-full": "full",
    "directory-lost": "full",
    "low-disk": "",
    "damaged-log": "",
    "slow-disk": "",
    "snapshot": "",
}
"""The ten most likely problems of a member, and why it then stores no entry."""


def status_with_both(first, second, size):
    status = status_with()
    well = status["members"][1]
    status["members"][1:] = [well | {"id": id} for id in "bcde"[: size - 1]]
    for member, kind in zip(status["members"][1:], (first, second), strict=False):
        member |= PROBLEMS[kind][1] | ({"stale_node": member["id"]} if kind == "refused" else {})
    causes = [LIKELY[first], LIKELY[second]]
    up, needed = size - causes.count("gone"), size // 2 + 1
    can_store = up - causes.count("full") >= needed
    status |= {"voters": size, "voters_up": up, "voters_needed": needed, "writes_work": can_store}
    if up >= needed and not can_store:
        status |= {"outage": {"kind": "members", "cause": "full disks"}, "reads_work": True}
    return status


@pytest.mark.parametrize("size", [3, 5])
def test_of_two_problems_the_first_remedy_can_succeed(size):
    for pair in permutations(LIKELY, 2):
        status = status_with_both(*pair, size)
        found = seen_from_outside(problems(status), ["a"], {})
        changes = [it for it in commands_in(found) if re.match("raft (member|join|rejoin)", it)]
        if status["writes_work"]:
            assert {each["kind"] for each in found} == set(pair)
            assert not any("postponed" in each for each in found), pair
        else:
            assert changes == [], pair
            # The verdict `no-writes` only refers to the problems below it.
            first = next(each for each in found if each["kind"] != "no-writes")
            repairs = "no-majority", "disk-full", "directory-lost", "damaged-database"
            assert first["kind"] in repairs, pair


def test_no_member_is_changed_during_a_dispute_or_under_a_held_leader():
    for meanwhile in ("disputed", "held"):
        found = problems(status_with("unreachable") | PROBLEMS[meanwhile][0])
        assert not [each for each in commands_in(found) if each.startswith("raft join")]


@pytest.mark.parametrize("kind", ["disk-full", "directory-lost", "unreachable", "behind", "held"])
def test_a_member_that_could_break_the_tie_comes_before_a_dispute(kind):
    found = problems(status_with(kind) | PROBLEMS["disputed"][0])
    for listed in found, seen_from_outside(found, ["a"], {}):
        assert [each["kind"] for each in listed] == [kind, "disputed"]


def test_a_member_that_must_be_replaced_waits_for_the_end_of_a_dispute():
    found = problems(status_with("refused") | PROBLEMS["disputed"][0])
    assert [each["kind"] for each in found] == ["disputed", "refused"]


def test_no_node_joins_a_leader_whose_log_is_damaged():
    status = status_with("damaged-log")
    status["members"][0]["log_damaged"] = True
    assert commands_in(problems(status)) == ["raft transfer", "raft backup FILE"]


def test_certificates_are_to_be_renewed_if_no_node_answers_because_all_have_expired():
    rows = [NodeRow(f"unix:/{id}", error="handshake failed", has_expired=True) for id in "ab"]
    assert commands_in(problems_in(rows)) == ["raft certs renew DIRECTORY"] * 2


def test_a_full_disk_without_old_log_is_not_told_to_free_it():
    status = status_with("disk-full")
    assert commands_in(problems(status)) == ["raft snapshot --free-log c"]
    status["members"][2]["can_free_log"] = False
    assert commands_in(problems(status)) == []


def commands_of_the_command_line(*statuses):
    rows = [NodeRow(it["id"], it["id"], it | {"problems": problems(it)}) for it in statuses]
    return commands_in(problems_in(rows))


def test_a_node_that_cannot_learn_of_its_removal_is_not_replaced_again():
    lost = status_with("directory-lost") | {"id": "c", "role": "follower", "commit_index": 3}
    lost |= {"storage_full": True, "directory_lost": True}
    leader = status_with(name="d") | {"commit_index": 7}
    (command,) = commands_of_the_command_line(leader, lost)
    assert command.startswith("raft rejoin --config c.toml")
    (command,) = commands_of_the_command_line(leader | {"commit_index": 2}, lost)
    assert "--replace c" in command


def test_a_diverged_node_is_not_the_one_to_start_for_a_majority():
    restarted = status_with("no-majority") | {"role": "follower"}
    restarted["members"][1]["state"] = "unreachable"
    diverged = {"id": "b", "role": "diverged", "diverged": {"b": 7}}
    rows = [
        NodeRow("a", "a", restarted | {"problems": problems(restarted)}),
        NodeRow("b", "b", diverged),
    ]
    assert problems_in(rows)[0]["remedy"][0]["run"].endswith("c.toml")


def test_a_join_names_the_file_of_the_waiting_node_and_the_address_of_a_member():
    waiting = status_with("no-cluster") | {"id": "d", "role": "follower", "config_file": "/d 1"}
    join = "raft join --config '/d 1' -e unix:/clients"
    found = commands_of_the_command_line(status_with("unreachable"), waiting)
    assert {join, f"{join} --replace c --cluster c"} <= set(found)


real = [pytest.mark.integration, pytest.mark.no_fork, pytest.mark.deadline(300)]


def with_processes(test):
    for mark in real:
        test = mark(test)
    return test


@with_processes
def test_rejoin_refuses_what_is_unsafe_and_finishes_when_it_is_run_again(scene):
    rejoin, node = "rejoin -c node3.toml --yes --cluster orders", scene.nodes["node3"]
    assert "keep the data directory" in " ".join(scene.raft(rejoin, fails=True).split())
    scene.delete_members("node3")
    assert "nothing was done" in scene.raft(rejoin)
    # Seen from another host, the node has no data directory and does not answer.
    nowhere = f'clients = "unix:{scene.path}/absent.sock"'
    copy = re.sub(r"(?m)^clients = .*", nowhere, node.config_path.read_text())
    copy = re.sub(r"data_directory = .*", 'data_directory = "absent"', copy)
    (scene.path / "copy.toml").write_text(copy)
    said = scene.raft("rejoin -c copy.toml --yes --cluster orders --wait 1", fails=True)
    assert "still connected" in " ".join(said.split())
    scene.stop("node2", "node3")
    assert "Nothing was done" in scene.raft(rejoin, fails=True)
    assert not [*scene.path.glob("*before-rejoin*")]
    scene.nodes["node2"].start()
    scene.raft("member can-stop node3 --wait 60")
    direct = f"rejoin -c node3.toml -e {scene.nodes['node1'].address} --certificate tls/admin.pem"
    assert "give --yes" in scene.raft(direct, fails=True)
    said = " ".join(scene.raft(f"{rejoin} --wait 3", fails=True).split())
    assert "node3 is out of the cluster and its old data is in" in said
    assert "Run this command again to finish" in said
    # A start on a full disk leaves this file.
    (node.data_directory / "lock").touch()
    assert "has not started" in scene.raft(f"{rejoin} --wait 0.1", fails=True)
    node.start()
    until(lambda: "node3" in scene.attempt(f"status -e {node.address}")[0], lambda: node.log)
    assert "node3 has joined again" in scene.raft(rejoin)
    (old,) = scene.path.glob("*before-rejoin*")
    assert (old / "identity").exists()
    assert "first" in scene.raft(f"read 0 --consistency local -e {node.address}")


def test_rejoin_does_not_capitalise_the_id_of_a_node():
    with pytest.raises(Refused, match="node a is running with its former data"):
        _check_stopped("a", {"members": [{"id": "a"}]}, None)


@pytest.mark.deep
@with_processes
def test_rejoin_adds_a_node_that_already_runs_with_an_empty_directory(scene):
    scene.wipe("node3")
    scene.problem("refused")
    assert "node3 has joined again" in scene.raft("rejoin -c node3.toml --yes --cluster orders")


@pytest.mark.deep
@with_processes
def test_a_learner_on_a_mount_point_joins_again_as_a_learner(scene):
    scene.raft("member demote node3")
    scene.stop("node3")
    directory = scene.nodes["node3"].data_directory
    moved = directory.rename(directory.with_name("moved"))
    scene.mounts.mount(directory, 64 << 20)
    shutil.copytree(moved, directory, dirs_exist_ok=True)
    scene.delete_members("node3")
    fill_up(directory / "ballast")
    said = scene.raft("rejoin -c node3.toml --cluster orders --yes", fails=True)
    assert "needs at least" in said
    assert "node3" in scene.raft("member list")
    (directory / "ballast").unlink()
    scene.rejoin("raft rejoin -c node3.toml --cluster orders", "node3")
    assert len([*directory.glob("before-rejoin-*/identity")]) == 1
    assert re.search(r"node3 +learner", scene.raft("member list"))


@pytest.mark.deep
@with_processes
def test_a_node_that_could_not_start_from_its_files_must_keep_running(scene):
    ask, keys = "member can-stop node3 --wait 60", scene.path / "data.keys"
    needed = keys.read_text()
    keys.write_text("ab" * 32)
    assert "Put that key back" in scene.raft(ask, fails=True)
    assert "only an admin" in scene.raft(f"{ask} --certificate tls/reader.pem")
    keys.write_text(f"{'ab' * 32}\n{needed}")
    scene.raft(ask)
    scene.edit("node3", "[listen]", "[lisen]")
    assert "lisen" in scene.raft(ask, fails=True)
