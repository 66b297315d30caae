"""The output and the exit codes of `raft release`."""

import json
import sys
from pathlib import Path

import pytest

from raft.cli.main import run
from tests.release.shop import keywords, method, shop

EXAMPLE = Path(__file__).parents[2] / "examples/subscriptions"
RENAMED = "day: date", "when: date"


@pytest.fixture
def raft(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])

    def call(*words):
        return run(["release", *words]), *capsys.readouterr()

    return call


@pytest.fixture
def check(raft):
    Path("release.json").write_text(raft("describe", f"{shop().__name__}:App")[1])
    return lambda module, *words: raft("check", "release.json", f"{module.__name__}:App", *words)


def test_a_break_exits_with_1_until_each_one_is_accepted(check):
    code, out, _ = check(module := shop(*RENAMED), "--accept", "visit.day")
    assert code == 1
    assert "BREAKS: The argument when of visit() is new." in out
    assert "If that does not concern you, add --accept visit.when" in out
    code, out, _ = check(module, "--accept=visit.day", "--accept=visit.when", "--accept=x")
    assert code == 0
    assert "x breaks nothing; remove --accept x" in out
    assert "Plan:\n1. Deploy the nodes" in out


def test_json_has_the_changes_and_the_plan(check):
    code, out, _ = check(shop(*method("@query", "def total(self) -> int: ...")), "--json")
    found = json.loads(out)
    assert (code, found["ok"], found["rollback"]) == (0, True, "possible")
    assert found["order"] == ["nodes", "workers", "callers"]
    assert [(each["name"], each["verdict"]) for each in found["changes"]] == [("total", "safe")]


def test_a_class_that_no_node_would_start_exits_with_1(check):
    code, out, _ = check(shop("visits: Table[int, int]", "visits: int"))
    assert code == 1
    assert "A node would refuse" in out
    assert "give it a default" in out
    assert check(shop(*keywords("version=0")), "--json")[0] == 1


def test_code_that_a_node_would_refuse_gets_a_plan_only_with_a_condition(check):
    code, out, _ = check(module := shop("visits", "calls"))
    assert (code, "--accept" in out, "Plan" in out) == (1, False, False)
    code, out, _ = check(module, "--accept", "calls")
    assert code == 0
    assert "- The nodes have no data of the previous release. Otherwise the first node" in out


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (None, "No such file"),
        ("", "write it with `raft release describe`"),
        ("[]", "no description of a release"),
        ('{"format": 2}', "it has format 2, and this txraft reads up to 1; upgrade txraft"),
        ('{"format": 1, "name": "A", "version": 1, "fields": {"a": {"type": "B"}}}', "'B' is not"),
        ('{"format": 1, "name": "A", "version": 1, "fields": {"a": {"type": "list["}}}', "no desc"),
    ],
)
def test_a_file_that_cannot_be_read_exits_with_2(raft, content, reason):
    if content is not None:
        Path("bad.json").write_text(content)
    code, _, error = raft("check", "bad.json", "shop:Shop")
    assert code == 2
    assert error.startswith("raft: cannot read bad.json: ")
    assert reason in error


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["shop.py"], "is not MODULE:NAME"),
        (["no_such_module:App"], "cannot import no_such_module"),
        (["faulty_shop:App"], "faulty_shop.py:2: division by zero"),
        (["json:App"], "the module json has no App"),
        (["json:JSONDecoder"], "is no Durable class"),
        (["json:loads"], "if it needs arguments, name a function"),
        (["json:loads", "--worker", "json:dumps"], "json:dumps is no Worker"),
    ],
)
def test_code_that_cannot_be_read_exits_with_2(raft, words, reason):
    Path("faulty_shop.py").write_text("print('noise')\n1 / 0")
    code, out, error = raft("describe", *words)
    assert (code, out) == (2, "")
    assert reason in error


@pytest.mark.slow
def test_the_tutorial_has_committed_its_description(raft, monkeypatch):
    monkeypatch.chdir(EXAMPLE)
    before = {*sys.modules}
    try:
        found = raft("describe", "billing:Billing", "--worker", "charger:worker")
        assert found == (0, Path("release.json").read_text(), "")
        assert raft("check", "release.json", "billing_2:Billing", "--worker=charger:worker")[0] == 0
        code, _, error = raft("check", "release.json", "billing_2:Billing")
        assert (code, "name them with --worker" in error) == (2, True)
    finally:
        for name in {"billing", "billing_2", "charger"} - before:
            sys.modules.pop(name, None)
