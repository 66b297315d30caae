"""Where a file's state machine is found, and which codec its node gets."""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

import raft
from raft.cli.init import init
from raft.codec import COMMAND_LIMIT_BYTES, Codec
from raft.config import read_config
from raft.errors import BadCommand, BadConfiguration
from raft.machines.echo import Echo
from raft.testing import InProcessCluster, SimCluster, check_determinism

NODE = """
[node]
id = "a"
cluster = "c"
data_directory = "data"
{}
[listen]
peers = "tcp:1:interface=127.0.0.1"
clients = "tcp:2:interface=127.0.0.1"
"""
MACHINE = 'machine = "my_machine:Mine"'


@pytest.fixture(autouse=True)
def own_imports(monkeypatch):
    monkeypatch.setattr(sys, "path", [each for each in sys.path if each])
    yield
    sys.modules.pop("my_machine", None)


def module_in(directory, name="my_machine"):
    directory.mkdir(mode=0o755, exist_ok=True)
    code = f"from raft.machines.echo import Echo\nclass Mine(Echo): home = {directory.name!r}"
    (directory / f"{name}.py").write_text(code)


def file_in(directory, *lines, rest=""):
    directory.mkdir(mode=0o755, exist_ok=True)
    path = directory / "node.toml"
    path.write_text(NODE.format("\n".join(lines)) + rest)
    path.chmod(0o644)
    return path


@pytest.mark.parametrize("first", range(3))
def test_the_usual_path_goes_before_the_key_and_that_before_the_file_s_directory(tmp_path, first):
    homes = ["usual", "added", "beside"]
    for name in homes:
        (tmp_path / name).mkdir(mode=0o755)
    for name in homes[first:]:
        module_in(tmp_path / name)
    sys.path.append(str(tmp_path / "usual"))
    path = file_in(tmp_path / "beside", MACHINE, 'machine_path = "../added"')
    assert raft.make_node(path).replica.machine.home == homes[first]


def test_a_built_in_machine_adds_nothing_to_the_path(tmp_path):
    before = list(sys.path)
    raft.make_node(str(file_in(tmp_path)))
    assert sys.path == before


def test_a_module_that_txraft_refuses_is_not_called_missing(tmp_path):
    (tmp_path / "my_machine.py").write_text("from raft.objects import migration\nmigration(1)")
    with pytest.raises(BadConfiguration, match=r"import my_machine: write @migration.* it runs$"):
        read_config(file_in(tmp_path, MACHINE))


def test_errors_name_the_key_and_the_remedy(tmp_path):
    for lines, said in [
        ([MACHINE], r"node.machine: cannot import my_machine .*node.machine_path"),
        ([MACHINE, 'machine_path = "gone"'], r"node.machine_path: .*gone is not a directory"),
        (["machine_path = 1"], "node.machine_path: expected"),
        (['machine = "queue:Mine"'], r"has no Mine; it was loaded from .*python.*queue.py"),
    ]:
        with pytest.raises(BadConfiguration, match=said):
            read_config(file_in(tmp_path, *lines))
    with pytest.raises(BadConfiguration, match=r"machine=Echo\("):
        raft.make_node(file_in(tmp_path), Echo())


def test_no_code_is_loaded_from_a_directory_that_anyone_may_write_to(tmp_path):
    module_in(tmp_path)
    tmp_path.chmod(0o1777)
    with pytest.raises(BadConfiguration, match="anyone may write"):
        read_config(file_in(tmp_path, MACHINE))
    assert "my_machine" not in sys.modules


def test_init_names_the_present_directory_if_the_module_is_there(tmp_path, monkeypatch):
    module_in(tmp_path)
    for directory, words in (
        (tmp_path, ["nodes", "--machine", "my_machine:Mine"]),
        (tmp_path / "nodes", [".", "--join", "4"]),
    ):
        monkeypatch.chdir(directory)
        assert CliRunner().invoke(init, words).exit_code == 0
        del sys.modules["my_machine"], sys.path[-1]
    for number in (1, 4):
        assert '\nmachine_path = ".."' in Path(f"node{number}.toml").read_text()


class Add(msgspec.Struct):
    amount: int


class Adder(Echo):
    codec = Codec(Add)

    def apply(self, command, context):
        return command.amount + 1


@pytest.mark.parametrize(
    ("own", "in_file", "limit"),
    [
        (COMMAND_LIMIT_BYTES, COMMAND_LIMIT_BYTES, COMMAND_LIMIT_BYTES),
        (COMMAND_LIMIT_BYTES, 8 << 20, 8 << 20),
        (8 << 20, COMMAND_LIMIT_BYTES, 8 << 20),
        (100, 200, 100),
        (200, 100, 100),
    ],
)
def test_a_node_takes_its_machine_s_codec_and_the_smaller_limit(tmp_path, own, in_file, limit):
    machine = Adder()
    machine.codec = Codec(Add, limit_bytes=own)
    path = file_in(tmp_path, rest=f"[limits]\ncommand_bytes = {in_file}")
    codec = raft.make_node(path, machine=machine).codec
    assert (codec.limit_bytes, machine.codec.limit_bytes) == (limit, own)
    assert codec.decode(codec.encode({"amount": 1})) == Add(1)


def test_the_test_clusters_take_it_too():
    with SimCluster(Adder) as simulated:
        assert simulated.write(Add(1)) == 2
    with InProcessCluster(Adder) as cluster:
        assert cluster.run(cluster.client().write(Add(2))) == 3
        with pytest.raises(BadCommand):
            cluster.run(cluster.nodes["n1"].write_once("text"))
    check_determinism(Adder, [Add(1)], processes=0)
