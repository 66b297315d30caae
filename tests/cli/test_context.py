"""Contexts, and what goes before them. Nothing here connects."""

from __future__ import annotations

import json
from pathlib import Path

import click
import pytest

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
