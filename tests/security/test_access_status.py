"""The status names clients whose certificates expire, and nodes whose access rules differ."""

from types import SimpleNamespace

import pytest
import yaml
from attrs import evolve

from raft.ops.metrics import Metrics
from raft.security.access import _rules
from raft.security.client_expiry import MOST_CLIENTS, ClientExpiry
from raft.security.private_files import write_private
from tests.node.running import until
from tests.ops.test_deploy import DEPLOY, run


def problems(node):
    return [(each["kind"], each["node"]) for each in node.status()["problems"]]


@pytest.mark.integration
async def test_every_node_names_the_expiring_client_of_one(nodes):
    a, b, _ = await nodes.found()
    await nodes.dial(b, nodes.issue("writer/web", from_days=-335, days=30))
    await nodes.dial(b, "writer/new")
    await until(lambda: problems(a) == [("client-expires", "writer/web")])
    left = b.status()["tls"]["client_expires_seconds"]
    assert 29 < left["writer/web"] / 86_400 < 31 < left["writer/new"] / 86_400
    assert b'raft_tls_client_expires_seconds{client="writer/web"}' in Metrics(b).page()


@pytest.mark.integration
async def test_a_client_stays_known_while_its_connection_is_open(nodes):
    a, _, _ = await nodes.found()
    await nodes.dial(a, "writer/web")
    a.tls._clients = ClientExpiry()
    a.tls.stop()
    a.tls.watch()
    assert "writer/web" in a.status()["tls"]["client_expires_seconds"]


@pytest.mark.integration
async def test_a_node_with_other_access_rules_is_named(nodes):
    a, _, c = await nodes.found()
    write_private(own := nodes.path / "own.toml", b'denied = ["writer/old"]')
    c.tls._files = evolve(c.tls._files, access=own)
    c.tls.reload()
    await until(lambda: problems(a) == [("access", "c")])
    nodes.set_access('# The same rules.\ndenied = [ "writer/old" ]')
    await until(lambda: problems(a) == [])


def test_the_digest_depends_on_each_rule_but_not_on_their_order():
    token = "sha256:" + "0" * 64
    files = [
        {"denied": ["writer/a", "writer/b"]},
        {"denied": ["writer/b", "writer/a"]},
        {"denied": []},
        {"tokens": {"writer/a": token}},
        {"tokens": {"admin/a": token}},
        {"names": {"dns:a": "writer/a"}},
    ]
    first, *others = (_rules(each, "demo").digest for each in files)
    assert (first, len(set(others))) == (others[0], len(others))


def test_a_renewal_counts_once_no_process_uses_the_former_certificate():
    expiry, old, new = ClientExpiry(), SimpleNamespace(ends_at=1), SimpleNamespace(ends_at=2)
    expiry.note("web", old, 0)
    expiry.note("web", new, 10)
    assert expiry.certificates(10) == {"web": old}
    expiry.note("web", new, 40)
    assert expiry.certificates(86_400) == {"web": new}
    assert expiry.certificates(2 * 86_400) == {}


def test_of_many_clients_those_are_kept_that_expire_first():
    expiry = ClientExpiry()
    for number in reversed(range(2 * MOST_CLIENTS)):
        expiry.note(str(number), SimpleNamespace(ends_at=number), 0)
    assert list(expiry.certificates(0)) == [str(each) for each in range(MOST_CLIENTS)]


@pytest.mark.integration
def test_the_alerts_fire_and_name_the_client(tmp_path):
    series = {
        'raft_tls_client_expires_seconds{job="a",client="writer/web"}': f"{13 * 86_400}x20",
        'raft_tls_client_expires_seconds{job="a",client="writer/new"}': f"{15 * 86_400}x20",
        'raft_problems{job="a",kind="access"}': "1x20",
    }
    labels = (
        'alertname="RaftAccessFilesDiffer"',
        'alertname="RaftClientCertificateEnds",client="writer/web"',
    )
    check = {
        "expr": 'count by (alertname, client) (ALERTS{alertstate="firing"})',
        "eval_time": "19m",
        "exp_samples": [{"labels": f"{{{each}}}", "value": 1} for each in labels],
    }
    given = [{"series": name, "values": values} for name, values in series.items()]
    case = {"interval": "1m", "input_series": given, "promql_expr_test": [check]}
    (tmp_path / "t").write_text(
        yaml.dump({"rule_files": [str(DEPLOY / "alerts.yaml")], "tests": [case]})
    )
    run("promtool", "test", "rules", tmp_path / "t")
