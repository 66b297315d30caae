"""The status and the metrics of methods, tables, queues, limits, schedules and passes."""

from contextlib import suppress
from datetime import UTC, datetime

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from raft.coordination.machine.status import LISTED_QUEUES
from raft.errors import RaftError
from raft.objects.durable.state.store import size_of
from raft.objects.table import MISSING
from raft.ops.metrics import Metrics
from tests.node.deployment import Deployment
from tests.objects.ops.shop import Shop
from tests.ops.test_deploy import DEPLOY, run

START = datetime(2040, 1, 1, 0, 1, tzinfo=UTC)


@pytest.fixture
def shop():
    with Deployment(Shop) as cluster:
        cluster.date = START
        cluster.advance(5)
        yield cluster


def shown(cluster, key, name, fields, id=None):
    (found,) = (
        it for it in cluster.nodes[id or cluster.leader].status()[key] if it["name"] == name
    )
    return [found[each] for each in fields.split()]


def samples(cluster):
    text = Metrics(cluster.nodes[cluster.leader]).page().decode()
    found = [each for family in text_string_to_metric_families(text) for each in family.samples]
    values = {(each.name, *each.labels.values()): each.value for each in found}
    assert len(values) == len(found)
    return values


@pytest.mark.real_clock
def test_calls_are_counted_by_their_outcome(shop):
    for key in *[0] * 7, 1, "no number", 5:
        with suppress(RaftError):
            shop.write(["bill", {"key": key}])
    for seconds in 0.02, -1:
        with suppress(RaftError):
            shop.run(shop.nodes[shop.leader].read(["report", {"seconds": seconds}]))
    assert shown(shop, "methods", "bill", "calls refusals failures") == [10, 2, 1]
    assert shown(shop, "methods", "bill", "calls", shop.follower) == [0]
    assert shown(shop, "methods", "report", "calls refusals failures") == [2, 0, 1]
    found = samples(shop)
    assert found["raft_method_seconds_sum", "report"] >= 0.02
    assert found["raft_method_seconds_bucket", "0.01", "report"] < 2
    assert found["raft_method_failures_total", "fill"] == 0


def test_timers_schedules_and_rows_of_passes_count_once(shop):
    (before,) = shown(shop, "methods", "hourly", "calls")
    shop.write(["bill_later"])
    shop.advance(3600)
    assert shown(shop, "methods", "hourly", "calls") == [before + 1]
    hour = START.timestamp() + 3540
    assert shown(shop, "schedules", "hourly", "last_at next_at") == [hour, hour + 3600]
    shop.write(["fill", {"count": 6}])
    shop.write(["bill_all", {"name": "all"}])
    assert shown(shop, "methods", "bill", "calls refusals failures") == [7, 1, 1]


def test_passes_show_their_progress_and_no_row(shop):
    shop.write(["fill", {"count": 200}])
    for name in "ab":
        shop.write(["bill_all", {"name": name}])
    shop.advance(10)
    assert shown(shop, "passes", "a", "total done refused failed") == [200, 4, 1, 100]
    assert samples(shop)["raft_pass_rows", "bill"] == 400
    assert "secret" not in str(shop.nodes[shop.leader].status())


def test_the_size_of_a_table_follows_writes_staged_parts_and_snapshots(shop):
    id = shop.follower
    for count, width in (9, 1), (300, 20_000), (3, 50), (0, 1):
        shop.write(["fill", {"count": count, "width": width}])
        if count == 3:
            shop.run(shop.nodes[id].take_snapshot())
            shop.install(id)
            shop.advance(2)
        rows = shop.nodes[id].components.context.replica.machine.store["users"]
        size = sum(size_of(*each) for each in rows.forwards(MISSING))
        assert shown(shop, "tables", "users", "rows size_bytes", id) == [count, size]
        assert samples(shop)["raft_index_entries", "by_name"] == count


def test_the_age_of_a_job_begins_after_its_delay_and_survives_a_restart(shop):
    shop.write(["mail", {"queue": "mail", "count": 3, "delay": 500}])
    assert shown(shop, "queues", "mail", "waiting delayed oldest_seconds") == [0, 3, 0]
    shop.advance(1000)
    assert shop.problems() == []
    shop.run(shop.nodes[id := shop.follower].take_snapshot())
    shop.install(id)
    shop.advance(200)
    assert shown(shop, "queues", "mail", "oldest_seconds", id) == [pytest.approx(700, abs=30)]
    assert shop.problems() == ["backlog"]


def test_an_old_job_and_a_long_queue_are_found_among_many_queues(shop, monkeypatch):
    monkeypatch.setattr("raft.coordination.machine.status.EXAMINED_QUEUES", 55)
    for name, count in {"+old": 1, **dict.fromkeys(map(str, range(60)), 2), "z": 100}.items():
        shop.run(shop.caller.write(["mail", {"queue": name, "count": count}]))
    assert {"+old", "z"} <= {each["name"] for each in shop.nodes[shop.leader].status()["queues"]}


def test_the_longest_queues_are_listed_and_a_near_limit_names_one(shop):
    name = 'z"} 1\n\\'
    for number in range(LISTED_QUEUES + 10):
        shop.run(shop.caller.write(["mail", {"queue": str(number)}]))
    shop.write(["limits", {"items": 100}])
    assert shop.problems() == []
    shop.write(["mail", {"queue": name, "count": 15}])
    waiting = {at[1]: it for at, it in samples(shop).items() if at[0] == "raft_queue_waiting_jobs"}
    assert (len(waiting), waiting[name]) == (LISTED_QUEUES, 15)
    (problem,) = shop.nodes[shop.follower].status()["problems"]
    assert "75 of 100 items" in problem["effect"]
    assert name in problem["effect"]


@pytest.mark.integration
def test_the_alerts_fire(tmp_path):
    late = {"queue_oldest_seconds": 700, "schedule_next_timestamp_seconds": 0}
    expected = [
        (late, ["RaftJobBacklog", "RaftScheduleLate"]),
        (late | {"timers_held": 1}, ["RaftTimersHeld"]),
        ({"queue_waiting_jobs": 20_000}, ["RaftJobBacklog"]),
        ({"queue_waiting_jobs": 20_000, "queue_oldest_seconds": 5}, []),
        ({"limit_used": 74, "limit_maximum": 100, "method_failures_total": 3}, []),
        ({"limit_used": 75, "limit_maximum": 100}, ["RaftLimitNear"]),
        ({"method_failures_total": "0+1"}, ["RaftMethodFails"]),
    ]
    cases = [
        {
            "interval": "1m",
            "input_series": [
                {"series": f'raft_{name}{{job="a"}}', "values": f"{value}x70"}
                for name, value in series.items()
            ],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": "65m",
                    "exp_samples": [{"labels": f'{{alertname="{n}"}}', "value": 1} for n in alerts],
                }
            ],
        }
        for series, alerts in expected
    ]
    rules = [str(DEPLOY / "alerts.yaml")]
    (tmp_path / "t").write_text(yaml.dump({"rule_files": rules, "tests": cases}))
    run("promtool", "test", "rules", tmp_path / "t")
