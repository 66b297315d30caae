"""The steps of the guide to Kubernetes work under a real control plane, and lose no write.

The commands come from the blocks that the manual marks as `kubernetes`. `.ci/kubernetes` runs this.
"""

import json
import re

import pytest

from tests.kubernetes.operators import BLOCKS, NEEDS_CLUSTER, ROOT, Operator, until

pytestmark = NEEDS_CLUSTER


def test_wrong_values_are_refused_before_any_pod_starts(operator):
    assert "the Secret is missing" in operator.refusal("")
    operator.follow("certificates", "secret")
    for value, message in {
        "cluster=order": "the certificates are for orders",
        "machine=shop:Shopp": "node.machine",
        "replicas=7": "lacks node6.pem, node7.pem",
        "config.timings.heartbeat=5": "timings.election_timeout",
        "config.node.upgrades=manual": "config.node.upgrades",
    }.items():
        assert message in operator.refusal(f"--set {value}")
    operator.apply(priorities={"node3": 100})
    until(lambda: operator.leader()["id"] == "node3")
    assert "deployedWith: set it to helm" in operator.refusal("--set deployedWith=kubectl")
    operator.run("""kubectl exec raft-0 -- raft write '["mail"]' -t 30""")
    until(lambda: operator.read("mailed_count") == 1)


def test_a_bad_migration_stops_at_one_pod_and_a_good_one_takes_effect(operator):
    operator.install()
    bad = "--set image=registry.example/shop:bad"
    assert "add nodes only while" in operator.refusal(f"{bad} --set replicas=5")
    operator.refusal(f"{bad} --timeout 40s")
    assert "rehears" in operator.follow("status")
    assert operator.tags() == ["1", "1", "bad"]
    operator.sees_all_writes()
    # A deleted pod comes back with the new image, which must not let the rollout go on.
    for pod in "raft-0", "raft-2":
        operator.run(f"kubectl delete pod {pod}")
        operator.refusal(f"{bad} --timeout 30s")
    assert operator.tags() == ["bad", "1", "bad"]
    operator.sees_all_writes()
    operator.follow("apply")
    assert operator.tags() == ["1"] * 3
    operator.sees_all_writes()
    operator.apply(image="registry.example/shop:2")
    assert operator.leader()["class_version"] == 2
    operator.sees_all_writes(may_have_failed=True)
    # A command waits about ten seconds for the migration, and the last pod may start more slowly.
    assert not re.findall("failed: (?!.*stored-types).*", operator.written.read_text())


def test_a_single_pod_reports_a_bad_migration_and_encrypts_its_files(operator):
    operator.install(replicas=1, workers={})
    assert "the migration failed" in operator.refusal("--set image=registry.example/shop:bad")
    assert "storage: Kubernetes cannot" in operator.refusal("--set storage.size=20Gi")
    operator.run("raft keys new keys; " + BLOCKS["renew"].replace("$(", "--from-file=keys $("))
    operator.follow("renew")
    operator.run("kubectl scale statefulset raft --replicas=0")
    encryption = {"key_file": "/etc/raft-tls/keys"}
    operator.apply(image="registry.example/shop:2", config={"encryption": encryption})
    operator.run(BLOCKS["recover"].replace("recover --yes", "offline keys rewrite -c node.toml"))
    until(lambda: "Rewrote" in operator.attempt("kubectl logs raft-0").stdout)
    operator.sees_all_writes(1, may_have_failed=True)


def test_a_cluster_grows_and_shrinks_even_after_a_failure(operator):
    operator.install()
    operator.run("kubectl create quota claims --hard=persistentvolumeclaims=5")
    operator.refusal("--set replicas=5 --timeout 30s")
    until(lambda: operator.leader()["voters"] == 4)
    operator.sees_all_writes(4)
    operator.run("kubectl delete quota claims")
    operator.apply(replicas=5)
    operator.sees_all_writes(5)
    operator.run("kubectl exec raft-0 -- raft transfer node5")
    operator.apply(replicas=3)
    operator.sees_all_writes(3)
    # The two pods come back with the volumes of removed members.
    operator.apply(replicas=5)
    operator.sees_all_writes(5)
    operator.run("helm rollback raft --wait")
    operator.sees_all_writes(3)


def test_a_pod_with_a_new_volume_votes_only_after_the_command_of_the_status(operator):
    operator.install()
    operator.follow("new-volume")
    command = BLOCKS["rejoin"].partition("-- ")[2].replace("orders", operator.namespace)
    until(lambda: command in operator.attempt("kubectl exec raft-1 -- raft status").stdout)
    assert operator.leader()["voters_up"] == 2
    assert "raft-1 cannot vote" in operator.refusal("--set image=registry.example/shop:2")
    operator.follow("rejoin")
    operator.sees_all_writes()


def test_a_lost_majority_is_recovered(operator):
    operator.install()
    assert "nothing to recover" in operator.attempt(BLOCKS["recover"]).stdout
    # A recovery keeps only what the survivor has, so the writer pauses until that is all.
    operator.stop_writer()
    operator.run("kubectl exec raft-0 -- raft transfer node1")
    operator.lose_volumes(1, 2)
    until(lambda: not operator.attempt(BLOCKS["recover"]).returncode)
    operator.follow("apply")
    operator.start_writer()
    operator.sees_all_writes()


def test_volumes_outlive_the_release_and_a_backup_outlives_the_volumes(operator):
    operator.install()
    id = operator.leader()["cluster_id"]
    operator.run("helm uninstall raft --wait; kubectl wait --for=delete pods -l app=raft")
    operator.follow("apply")
    operator.sees_all_writes(may_have_failed=True)
    assert operator.leader()["cluster_id"] == id
    operator.stop_writer()
    operator.run("kubectl create job nightly --from=cronjob/raft-backup")
    operator.run("kubectl wait --for=condition=complete job/nightly --timeout=2m")
    assert re.search(r"\dZ\.backup\nlost.found\nmonday\.backup", operator.follow("backup"))
    operator.lose_volumes(0, 1, 2)
    operator.apply_without_waiting()
    operator.awaits_bootstrap()
    operator.run("helm uninstall raft --wait")
    operator.follow("apply")
    operator.run(BLOCKS["restore"])
    operator.start_writer()
    operator.sees_all_writes(may_have_failed=True)
    assert operator.leader()["cluster_id"] != id


def test_a_staging_copy_has_the_data_and_leaves_production_alone(operator, request):
    operator.install(replicas=1, workers={})
    staging = Operator(operator.cluster, operator.directory / "staging")
    request.addfinalizer(staging.close)
    staging.run(f"{BLOCKS['certificates']}\n{BLOCKS['secret']}".replace("orders", "staging"))
    staging.apply(cluster="staging", replicas=1, workers={})
    written = operator.acknowledged()
    operator.follow("backup")
    script = BLOCKS["staging"].replace("-n orders", f"-n {operator.namespace}")
    operator.run(script.replace("-n staging", f"-n {staging.namespace}"))
    assert written <= set(staging.read("numbers"))
    assert staging.leader()["cluster_id"] != operator.leader()["cluster_id"]
    operator.sees_all_writes(1)


def test_a_first_install_can_be_repeated_but_lost_data_makes_no_new_cluster(operator):
    operator.follow("certificates", "secret")
    operator.change(workers={}, backup={})
    operator.refusal("--set resources.requests.cpu=1000 --timeout 30s")
    assert "claims that are Pending" in operator.refusal("--set storage.size=20Gi")
    operator.follow("apply")
    operator.start_writer()
    assert "node.machine" in operator.refusal("--set machine=shop:Typo")
    operator.run("helm rollback raft 2 --wait")
    operator.sees_all_writes()
    operator.stop_writer()
    operator.lose_volumes(0, 1, 2)
    operator.apply_without_waiting()
    operator.awaits_bootstrap()
    assert "No pod has data" in operator.attempt("helm rollback raft 2").stdout


@pytest.mark.parametrize("times_out", [False, True])
def test_a_single_pod_that_has_lost_its_data_is_no_failed_install(operator, times_out):
    operator.follow("certificates", "secret")
    operator.change(replicas=1, backup={}, workers={})
    if times_out:
        operator.refusal("--set workers.mail.worker=shop:typo --timeout 30s")
        operator.run("kubectl rollout status statefulset/raft")
        operator.lose_volumes(0)
    else:
        # The claim stays, as with a local volume whose host was set up anew.
        operator.follow("apply")
        operator.run("kubectl exec raft-0 -- rm -r /var/lib/raft/data; kubectl delete pod raft-0")
    operator.apply_without_waiting()
    operator.awaits_bootstrap()


def test_the_last_release_is_upgraded_and_rolled_back_under_writes(operator, checkouts):
    operator.follow("certificates", "secret")
    operator.change(image="registry.example/shop:released")
    operator.run(BLOCKS["apply"].replace("examples", f"{checkouts['released']}/examples"))
    operator.start_writer()
    before = operator.leader()["cluster_id"]
    assert "node.machine" in operator.refusal("--set machine=shop:Typo")
    operator.run("helm rollback raft 1 --wait")
    # With this option, Helm takes the defaults of the former chart too.
    upgrade = f"{BLOCKS['apply']} --reuse-values --set image=registry.example/shop:1"
    # The switch after the last pod ends the time for a rollback.
    replace_pods_from(operator, 1)
    operator.run(upgrade)
    assert operator.tags() == ["released", "1", "1"]
    operator.sees_all_writes()
    operator.run("helm rollback raft 3 --wait")
    assert operator.tags() == ["released"] * 3
    operator.sees_all_writes()
    replace_pods_from(operator, 0)
    operator.run(upgrade)
    assert operator.tags() == ["1"] * 3
    operator.sees_all_writes()
    assert operator.leader()["cluster_id"] == before


def replace_pods_from(operator, number):
    patch = {"spec": {"updateStrategy": {"rollingUpdate": {"partition": number}}}}
    operator.run(f"kubectl patch statefulset raft -p '{json.dumps(patch)}'")


def install_former(operator, checkouts, tag):
    """Install txraft 0.9, place an order, and run a job. Today's clients refuse its nodes."""
    operator.follow("certificates", "secret")
    operator.change(image=f"registry.example/shop:{tag}")
    operator.run(BLOCKS["apply"].replace("examples", f"{checkouts['former']}/examples"))
    for command in ["place", {"number": 7, "order": {"price": "1"}}], ["mail"]:
        operator.run(f"kubectl exec raft-0 -- raft write '{json.dumps(command)}' -t 30")
    until(lambda: operator.read("mailed_count") == 1)
    return operator.leader()["cluster_id"]


def test_a_release_before_0_10_is_upgraded_with_all_pods_stopped(operator, checkouts):
    before = install_former(operator, checkouts, "former")
    operator.change(image="registry.example/shop:1")
    operator.follow("stop-all")
    assert (operator.tags(), operator.read("numbers")) == (["1"] * 3, [7])
    assert operator.leader()["cluster_id"] == before
    operator.start_writer()
    operator.sees_all_writes()


def test_a_coordinated_class_moves_to_durable_by_a_restore(operator, checkouts):
    before, workers = install_former(operator, checkouts, "coordinated"), operator.values["workers"]
    operator.change(workers={})
    stop_workers, _, backup = BLOCKS["last-backup"].partition("\n")
    operator.run(stop_workers)
    operator.run("""kubectl exec raft-0 -- raft write '["mail"]' -t 30""")
    operator.run(backup)
    operator.change(image="registry.example/shop:1")
    operator.follow("reinstall")
    assert (operator.read("numbers"), operator.read("mailed_count")) == ([7], 1)
    assert operator.leader()["cluster_id"] != before
    operator.apply(workers=workers)
    until(lambda: operator.read("mailed_count") == 2)
    operator.start_writer()
    operator.sees_all_writes()


def plain_manifest():
    paths = (ROOT / "examples/deploy").glob("kubernetes*.yaml")
    text = "\n---\n".join(path.read_text() for path in paths)
    text = re.sub(r"txraft:[\d.]+", "shop:1", text).replace('    machine = "kv"\n', "")
    return text.replace("    [node]\n", '    [node]\n    machine = "shop:Shop"\n')


def test_two_namespaces_have_different_ids_even_with_the_plain_manifest(operator, request):
    staging = Operator(operator.cluster, operator.directory)
    request.addfinalizer(staging.close)
    operator.follow("certificates")
    for each in operator, staging:
        each.follow("secret")
        (each.directory / "plain.yaml").write_text(plain_manifest())
        each.run("kubectl apply -f plain.yaml")
        each.awaits_bootstrap()
        each.follow("bootstrap")
        each.run("kubectl rollout status statefulset/raft")
    assert operator.leader()["cluster_id"] != staging.leader()["cluster_id"]
