"""A configuration file bootstraps only once, and its cluster's name does not change unnoticed."""

import pytest
import pytest_twisted
from twisted.internet.defer import gatherResults
from twisted.internet.threads import deferToThread

from raft.cli.main import run
from raft.errors import BadConfiguration
from raft.tap import make_node
from raft.testing.ports import free_base_port
from raft.testing.processes import PORTS_ABOVE
from tests.node.deployment import logged
from tests.node.running import until

pytestmark = pytest.mark.integration


@pytest.fixture
def start():
    """Return a function that starts the node of a file."""
    nodes = []

    def started(path):
        nodes.append(make_node(path))
        nodes[-1].startService()
        return nodes[-1]

    yield started
    pytest_twisted.blockon(gatherResults([each.stopService() for each in nodes]))


def init(directory, count=1):
    base = str(free_base_port(count, PORTS_ABOVE))
    assert run(["init", str(directory), "--nodes", str(count), "--base-port", base]) == 0
    return directory / "node1.toml"


async def serve_once(node):
    await node.when_ready()
    await node.write(["set", "a", 1])
    await node.stopService()


@pytest.mark.parametrize("left", ["nothing", "an empty directory", "a directory that never ran"])
@pytest_twisted.ensureDeferred
async def test_a_node_without_its_volume_does_not_start(tmp_path, start, left):
    file, data, image = init(tmp_path), tmp_path / "node1-data", tmp_path / "image"
    if left == "a directory that never ran":
        await start(init(tmp_path / "other", 2)).stopService()
        (tmp_path / "other/node1-data").rename(image)
    elif left == "an empty directory":
        image.mkdir()
    await serve_once(start(file))
    data.rename(tmp_path / "volume")
    if image.exists():
        image.rename(data)
    with pytest.raises(BadConfiguration, match=r"Mount the volume.* delete .*toml\.bootstrapped"):
        start(file)
    assert data.exists() is (left != "nothing")
    (tmp_path / "node1.toml.bootstrapped").unlink()
    await serve_once(start(file))


@pytest_twisted.ensureDeferred
async def test_an_existing_cluster_gets_the_record_and_a_waiting_one_does_not(tmp_path, start):
    await start(init(tmp_path / "waiting", 2)).stopService()
    assert not list(tmp_path.glob("waiting/*.bootstrapped"))
    await serve_once(start(file := init(tmp_path)))
    (record := tmp_path / "node1.toml.bootstrapped").unlink()
    start(file)
    await until(record.exists)


@pytest_twisted.ensureDeferred
async def test_a_node_that_cannot_write_the_record_says_what_to_do(tmp_path, start):
    (tmp_path / "node1.toml.bootstrapped.tmp").mkdir()
    with logged() as lines:
        await serve_once(start(init(tmp_path)))
    assert "Delete [[members]] from" in str(lines)


@pytest_twisted.ensureDeferred
async def test_a_missing_record_is_a_problem_while_the_file_has_members(tmp_path, start):
    def has_problem():
        return "no-marker" in [each["kind"] for each in node.status()["problems"]]

    (tmp_path / "node1.toml.bootstrapped.tmp").mkdir()
    node = start(file := init(tmp_path))
    await until(has_problem)
    (record := tmp_path / "node1.toml.bootstrapped").touch()
    assert not has_problem()
    record.unlink()
    assert has_problem()
    file.write_text(file.read_text().partition("\n[[members]]")[0])
    assert not has_problem()


@pytest_twisted.ensureDeferred
async def test_a_changed_name_is_reported_for_one_run(tmp_path, start):
    await serve_once(start(file := init(tmp_path / "orders")))
    assert (tmp_path / "orders/node1-data/cluster-name").read_bytes() == b"orders\n"
    file.write_text(file.read_text().replace('cluster = "orders"', 'cluster = "sales"'))
    for expected in (["cluster-name"], []):
        await (node := start(file)).when_ready()
        assert [each["kind"] for each in node.status()["problems"]] == expected
        await node.stopService()


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_a_member_with_another_name_is_reported(tmp_path, start):
    file = init(tmp_path / "orders", 3)
    files = [file.with_name(f"node{number}.toml") for number in (1, 2, 3)]
    first, _, last = nodes = list(map(start, files))
    await gatherResults([each.when_ready() for each in nodes])
    await last.stopService()
    files[2].write_text(files[2].read_text().replace('cluster = "orders"', 'cluster = "sales"'))
    start(files[2])
    wanted = "cluster-name", "node3"
    await until(lambda: wanted in [(it["kind"], it["node"]) for it in first.status()["problems"]])


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_the_status_and_a_backup_name_the_cluster(tmp_path, start, capsys):
    await start(file := init(tmp_path / "orders")).when_ready()

    async def said(code, *words):
        capsys.readouterr()
        assert await deferToThread(run, list(map(str, words))) == code
        return "".join(capsys.readouterr())

    assert "\nCluster: orders (id " in await said(0, "status", "-c", file)
    assert "cluster orders (id " in await said(0, "backup", tmp_path / "saved", "-c", file)
    assert run(["init", str(tmp_path / "new"), "--join", "2", "--cluster", "staging"]) == 0
    address = make_node(file).basics.advertised_client_address
    join = "join", "-c", tmp_path / "new/node2.toml", "-e", address
    assert "the node that answered belongs to orders" in await said(1, *join)
