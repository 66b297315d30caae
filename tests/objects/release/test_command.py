"""The output and the exit codes of `raft release`."""

import json
import sys
from pathlib import Path

import pytest

from raft.cli.main import run
from raft.objects.release.conditions import ROLLED_BACK
from tests.objects.loading import load
from tests.objects.release.shop import keywords, method, shop
from tests.objects.release.test_edits import NO_NOTE

EXAMPLE = Path(__file__).parents[3] / "examples/subscriptions"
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
    assert "Needs a pause: The argument when of visit() is new." in out
    assert "If you follow the plan, add --accept visit.when" in out
    assert "Verdict: safe, if you follow the plan, which stops callers" in out
    code, out, _ = check(module, "--accept=visit.day", "--accept=visit.when", "--accept=x")
    assert code == 0
    assert "x breaks nothing; remove --accept x" in out
    assert "Plan:\n1. Stop the callers and workers that use visit()." in out


def test_json_has_the_changes_and_the_plan(check):
    code, out, _ = check(shop(*method("@query", "def total(self) -> int: ...")), "--json")
    found = json.loads(out)
    assert (code, found["ok"], found["rollback"]) == (0, True, "possible")
    assert found["verdict"] == "safe"
    assert found["order"] == ["nodes", "workers", "callers"]
    assert [(each["name"], each["verdict"]) for each in found["changes"]] == [("total", "safe")]


def test_a_class_that_no_node_would_start_exits_with_1(check):
    code, out, _ = check(shop("visits: Table[int, int]", "visits: int"))
    assert code == 1
    assert "A node would refuse" in out
    assert "give it a default" in out
    assert "Verdict: not safe" in out
    assert check(shop(*keywords("version=0")), "--json")[0] == 1


def test_code_that_a_node_would_refuse_gets_a_plan_only_with_a_condition(check):
    code, out, _ = check(module := shop("visits", "calls"))
    assert (code, "--accept" in out, "Plan" in out) == (1, False, False)
    code, out, _ = check(module, "--accept", "calls")
    assert code == 0
    assert "- The nodes have no data of the previous release. Otherwise the first node" in out


def test_like_conditions_are_joined_and_those_that_can_lose_a_value_come_first(check):
    edits = *NO_NOTE, "= Status.OPEN\n", "= Status.OPEN\n    size: int = 0\n"
    edits += (
        "day: date)",
        "day: date, size: int = 0)",
        "def remind(self, key",
        "def remind(self, at",
    )
    _, out, _ = check(module := shop(*edits))
    assert "keeps its value" not in out
    printed = out.partition("Conditions:\n")[2].partition("\n\n")[0].splitlines()
    assert printed == [
        (
            "- Nothing stores values in Order.size until all callers are deployed. Otherwise an "
            "older caller can reset them, without an error."
        ),
        "- No pending timer or pass calls place() or remind().",
    ]
    conditions = json.loads(check(module, "--json")[1])["conditions"]
    assert conditions == [*(each[2:] for each in printed), ROLLED_BACK]


def test_format_1_does_not_claim_that_no_constraint_has_changed(check):
    file = Path("release.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | {"format": 1}))
    code, out, _ = check(shop("price: str", "price: Annotated[str, pydantic.Field(max_length=5)]"))
    assert code == 0
    assert "depends on, unless a constraint has." in out
    assert "This check cannot tell" in out


def test_a_new_field_alone_prints_no_condition(check):
    code, out, _ = check(shop("= Status.OPEN\n", "= Status.OPEN\n    size: int = 0\n"))
    assert (code, "Conditions" in out) == (0, False)


@pytest.mark.parametrize("name", ["App", "Library"])
def test_the_description_of_another_service_is_a_break(raft, name):
    source = "class {}(Durable):\n    {}\n    @query\n    def ping(self) -> None: ..."
    other = load(source.format(name, "books: Table[str, str]"))
    Path("release.json").write_text(raft("describe", f"{other.__name__}:{name}")[1])
    own = load(source.format("App", "count: int = 0"))
    words = "check", "release.json", f"{own.__name__}:App"
    code, out, _ = raft(*words)
    assert code == 1
    assert "may describe another service: this class lacks its books" in out
    assert raft(*words, "--accept", name)[0] == 0


def test_a_class_that_keeps_its_fields_may_be_renamed(raft, check):
    code, out, _ = raft("check", "release.json", f"{shop('App', 'Store').__name__}:Store")
    assert code == 0
    assert "The class was named App, and is named Store." in out


def chain(length, width, kind):
    """Return a description of types that each name the next one `width` times."""
    types = {f"T{length}": {"kind": "str"}}
    for at in range(length):
        fields = {f"f{each}": {"type": f"T{at + 1}"} for each in range(width)}
        parts = {"fields": fields} if kind == "record" else {"items": [f"T{at + 1}"] * width}
        types[f"T{at}"] = {"kind": kind, "name": f"T{at}", **parts}
    fields = {"orders": {"type": "table[int, T0]"}}
    return json.dumps({"format": 1, "name": "App", "version": 1, "fields": fields, "types": types})


@pytest.mark.parametrize(
    ("length", "width", "kind", "reason"),
    [
        (40, 2, "record", "the type table[int, T0] has more parts than a class can have"),
        (40, 2, "tuple", "the type table[int, T0] has more parts than a class can have"),
        (4, 40, "record", "the type table[int, T0] has more parts than a class can have"),
        (2000, 1, "record", "its types are nested too deeply"),
        (2, 1, "table", "the items of 'T0' are malformed"),
    ],
)
def test_types_that_no_class_can_have_exit_with_2(raft, length, width, kind, reason):
    Path("bad.json").write_text(chain(length, width, kind))
    code, _, error = raft("check", "bad.json", f"{shop().__name__}:App")
    assert code == 2
    assert reason in error


@pytest.mark.parametrize("depth", [260, 300, 400, 480])
def test_types_that_can_be_read_but_not_compared_exit_with_2(raft, depth):
    fields = {"orders": {"type": f"table[int, {'list[' * depth}int{']' * depth}]"}}
    found = {"format": 1, "name": "App", "version": 1, "fields": fields}
    Path("bad.json").write_text(json.dumps(found))
    code, out, error = raft("check", "bad.json", f"{shop().__name__}:App")
    # The depth at which the stack ends depends on the version of Python.
    assert (code, "nested too deeply" in error, "would refuse" in out) in (
        (2, True, False),
        (1, False, True),
    )


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (None, "No such file"),
        ("", "write it with `raft release describe`"),
        ("[]", "not a description of a release"),
        ('{"format": 4}', "it has format 4, and this txraft reads up to 3; upgrade txraft"),
        ('{"format": 1, "name": "A", "version": 1, "fields": {"a": {"type": "B"}}}', "'B' is not"),
        (
            '{"format": 1, "name": "A", "version": 1, "fields": {"a": {"type": "list["}}}',
            "not a desc",
        ),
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
        (["json:JSONDecoder"], "is not a Durable class"),
        (["json:loads"], "if it needs arguments, name a function"),
        (["json:loads", "--worker", "json:dumps"], "json:dumps is not a Worker"),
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
