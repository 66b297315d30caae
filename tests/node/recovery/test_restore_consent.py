"""A restore replaces no data by mistake, and stores no encrypted backup as plain text."""

from contextlib import ExitStack, closing

import pytest

from raft import Keyring
from raft.errors import BadConfiguration, WouldReplace
from raft.formats.backup_file import decode_meta, encode_meta
from raft.machines.kv import KeyValueStore
from raft.testing import InProcessCluster
from tests.node.recovery.backup_steps import META

KEYS = Keyring((bytes(range(32)),))
READING = Keyring(KEYS.keys, encrypts=False)


@pytest.fixture
def start():
    with ExitStack() as stack:

        def start(name, order=None, **settings):
            cluster = InProcessCluster(
                KeyValueStore, nodes=1, cluster_id=f"{name}-1", cluster_name=name, **settings
            )
            stack.enter_context(closing(cluster))
            if order:
                cluster.run(cluster.client().write(["set", "order", order]))
            return cluster

        yield start


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / "backup")


@pytest.fixture(params=["client", "node"])
def restore(request, path):
    def restore(cluster, **options):
        if request.param == "client":
            return cluster.run(cluster.client().restore(path, keys=KEYS, **options))
        (node,) = cluster.nodes.values()
        return cluster.run(node.restore(path, **options))

    return restore


def order_of(cluster):
    return cluster.run(cluster.client().read(["get", "order"]))


def test_the_backup_of_another_cluster_replaces_data_only_if_it_is_named(start, path, restore):
    staging, production = start("staging", "test"), start("orders", "paid")
    staging.run(staging.client().backup(path))
    with pytest.raises(WouldReplace, match="from_cluster='staging'"):
        restore(production, replace=True)
    with pytest.raises(BadConfiguration, match="not of sales"):
        restore(production, replace=True, from_cluster="sales")
    with pytest.raises(WouldReplace, match="allow it with replace"):
        restore(production, from_cluster="staging")
    assert order_of(production) == "paid"
    for name in "staging", "staging-1":
        restore(production, replace=True, from_cluster=name)
        assert order_of(production) == "test"


def test_an_empty_cluster_takes_the_backup_of_any_cluster(start, path, restore):
    lost, new = start("lost", "paid"), start("new")
    lost.run(lost.client().backup(path))
    restore(new, replace=True)
    assert order_of(new) == "paid"


@pytest.mark.parametrize(
    ("source_keys", "target", "target_keys", "needs_plain"),
    [
        (KEYS, "staging", READING, True),
        (READING, "staging", READING, True),
        pytest.param(KEYS, "orders", READING, True, id="rebuilt without encryption"),
        pytest.param(READING, "orders", READING, False, id="encrypted only for transport"),
        (KEYS, "staging", KEYS, False),
    ],
)
def test_an_encrypted_backup_becomes_plain_text_only_on_request(
    start, path, restore, source_keys, target, target_keys, needs_plain
):
    source, target = start("orders", "paid", keys=source_keys), start(target, keys=target_keys)
    source.run(source.client().backup(path, keys=KEYS))
    if needs_plain:
        with pytest.raises(BadConfiguration, match="plain=True"):
            restore(target)
        assert order_of(target) is None
    restore(target, plain=needs_plain)
    assert order_of(target) == "paid"


def test_only_the_backup_of_a_node_that_encrypts_has_the_key_for_it():
    stored = b"\x89" + encode_meta(META)[1:] + b"\xa8encrypts\xc3"
    assert not decode_meta(encode_meta(META)).encrypts
    assert decode_meta(stored).encrypts
    assert encode_meta(decode_meta(stored)) == stored
