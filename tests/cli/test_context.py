"""Contexts, and what goes before them. Nothing here connects."""

from __future__ import annotations

import json
from itertools import combinations
from pathlib import Path

import click
import pytest

from raft.blocking import BlockingClient
from raft.cli import main
from raft.cli.cluster_options import DEFAULT_ENDPOINTS, Cluster, cluster_options


@pytest.fixture(autouse=True)
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("RAFT_CONTEXTS_FILE", str(path := tmp_path / "raft" / "contexts.toml"))
    for line in ("set prod -e unix:/p -t 9", 'set ü."x -e unix:/x', "use prod"):
        assert main.run(["context", *line.split()]) == 0
    return path


def chosen(*words: str) -> Cluster:
    command = click.command("x")(cluster_options(lambda cluster, as_json: cluster))
    return command.main(words, standalone_mode=False)


def test_options_go_before_variables_and_these_before_the_context(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert chosen() == Cluster(("unix:/p",), 9, context="prod")
    monkeypatch.setenv("RAFT_ENDPOINTS", "unix:/v")
    assert chosen() == Cluster(("unix:/v",), 9)
    assert chosen("-e", "unix:/o", "-t", "1") == Cluster(("unix:/o",), 1)
    assert chosen("--context", 'ü."x') == Cluster(("unix:/x",), context='ü."x')


def test_the_path_of_a_socket_is_saved_as_an_absolute_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir("/usr")
    assert main.run("context set prod -e unix:run/a -e unix:path=p:timeout=5".split()) == 0
    monkeypatch.chdir(tmp_path)
    assert chosen().endpoints == ("unix:/usr/run/a", "unix:/usr/p:timeout=5")


def test_a_deleted_context_is_not_current(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["context", "delete", "prod"]) == 0
    assert main.run(["context", "use", "prod"]) == 1
    assert "no context is called 'prod'" in capsys.readouterr().err
    assert main.run(["context", "list", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["current"] is None
    assert chosen().endpoints == DEFAULT_ENDPOINTS


@pytest.mark.parametrize(
    ("old", "new", "word"),
    [("timeout", "timeot", "timeot"), ("9.0", '"9s"', "timeout"), ("]", "", "line 3")],
)
def test_a_wrong_file_is_named_with_its_fault(
    file: Path, capsys: pytest.CaptureFixture[str], old: str, new: str, word: str
) -> None:
    file.write_text(file.read_text("utf-8").replace(old, new), "utf-8")
    assert main.run(["context", "list"]) == 1
    assert word in capsys.readouterr().err.partition(f"raft: {file}: ")[2]


@pytest.fixture
def node_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("typed", "variable"):
        Path(f"{name}.toml").write_text(
            f'[node]\nid = "a"\ncluster = "{name}"\nmachine = "kv"\ndata_directory = "data"\n'
            f'[listen]\npeers = "unix:{tmp_path}/peers"\nclients = "unix:{tmp_path}/{name}"\n'
        )
    monkeypatch.setattr(BlockingClient, "status", lambda *_, **__: {})


VARIABLES = {"RAFT_ENDPOINTS": "unix:/v", "RAFT_CONFIG": "variable.toml", "RAFT_CONTEXT": "prod"}


@pytest.mark.usefixtures("node_files")
@pytest.mark.parametrize("names", [each for n in range(4) for each in combinations(VARIABLES, n)])
def test_no_mix_of_variables_leads_away_from_what_is_typed(
    names: tuple[str, ...], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for name in names:
        monkeypatch.setenv(name, VARIABLES[name])
    of_file = (f"unix:{tmp_path}/typed",)
    assert chosen("-c", "typed.toml").endpoints == of_file
    assert chosen("--context", 'ü."x').endpoints == ("unix:/x",)
    assert (chosen("-e", "unix:/o").endpoints, chosen("-e", "unix:/o").expected) == (
        ("unix:/o",),
        None,
    )
    assert main.run(["context", "set", "new", "-c", "typed.toml"]) == 0
    assert chosen("--context", "new").endpoints == of_file


@pytest.mark.usefixtures("node_files")
@pytest.mark.parametrize("command", ["kv delete a", "bench W1"])
@pytest.mark.parametrize(
    "words", [["-e", ""], ["-e", " , "], ["-c", "typed.toml", "--context", "prod"]]
)
def test_an_unclear_cluster_is_refused(command: str, words: list[str]) -> None:
    assert main.run([*command.split(), *words]) == 2


@pytest.mark.usefixtures("node_files")
def test_an_empty_context_and_two_variables_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(click.UsageError, match="--context is empty"):
        chosen("--context", "")
    monkeypatch.setenv("RAFT_CONFIG", "variable.toml")
    monkeypatch.setenv("RAFT_CONTEXT", "prod")
    with pytest.raises(click.UsageError, match="RAFT_CONTEXT and RAFT_CONFIG"):
        chosen()


@pytest.mark.usefixtures("node_files")
@pytest.mark.parametrize("command", ["kv delete a", "join", "bench W1", "lock a true"])
def test_a_node_of_another_cluster_than_the_files_is_refused(
    command: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(BlockingClient, "status", lambda *_, **__: {"cluster": "prod"})
    name, *words = command.split()
    words = [*words, "-c", "typed.toml"] if name == "kv" else ["-c", "typed.toml", *words]
    assert main.run([name, *words]) == (3 if name == "kv" else 1)
    assert "typed.toml belongs to the cluster typed, but the node" in capsys.readouterr().err


def test_using_a_context_warns_of_a_variable_that_goes_before_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("RAFT_ENDPOINTS", "unix:/v")
    assert main.run(["context", "use", "prod"]) == 0
    assert "RAFT_ENDPOINTS is set" in capsys.readouterr().err


def test_the_cas_beside_a_given_certificate_go_before_those_of_the_context(tmp_path: Path) -> None:
    for name in ("prod", "staging"):
        assert main.run(["certs", "init", str(tmp_path / name), "a", "--cluster", name]) == 0
    prod, staging = (tmp_path / name / "tls/admin.pem" for name in ("prod", "staging"))
    assert main.run(["context", "set", "prod", "-e", "unix:/p", "--certificate", str(prod)]) == 0
    for given, trusted in ((staging, staging), (tmp_path / "alone.pem", prod)):
        tls = chosen("--certificate", str(given)).tls
        assert tls is not None
        assert tls.authorities_file == str(trusted.with_name("authorities.pem"))
