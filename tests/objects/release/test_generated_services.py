"""The check agrees with a cluster, for services whose commands build rows from their input."""

import random
from collections import Counter
from itertools import combinations, product

import pytest

from raft.errors import RaftError
from raft.objects import BlockingProxy
from raft.objects.release.conditions import ROLLED_BACK
from raft.testing import InProcessCluster
from tests.objects.release.deploys import checked, outcome
from tests.objects.release.services import EDITS, ENTRIES, STYLES, Callers, Editor, Service

pytestmark = [pytest.mark.slow, pytest.mark.deadline(600)]


def outcome_of(service, names, seed=0):
    editor = Editor(random.Random(seed))
    first = editor.edit(service, "add_job_field")
    old, new = first.load(), editor.edit(first, *names).load()
    report = checked(old, new)
    try:
        return outcome(old, new, lambda: Callers(old, new, report))
    except Exception as error:
        error.add_note(f"{service}, {names}")
        raise


@pytest.mark.parametrize(
    ("style", "entry", "names", "expected"),
    [
        ("model", "input", ["add_field"], "clean"),
        ("attrs", "arguments", ["add_field"], "clean"),
        ("model", "input", ["delete_field"], "clean"),
        ("struct", "row", ["delete_nested_field", "delete_method"], "true 1"),
        ("model", "row", ["raise_limit"], "clean"),
        ("struct", "arguments", ["raise_limit", "delete_method"], "clean"),
        ("attrs", "input", ["add_limit"], "clean"),
    ],
    ids=str,
)
def test_no_value_is_lost_under_the_printed_plan(style, entry, names, expected):
    assert outcome_of(Service(style, entry), names) == expected


@pytest.mark.deep
@pytest.mark.parametrize(("style", "entry"), [*product(STYLES, ENTRIES)])
def test_each_edit_and_a_third_of_all_pairs_agree_with_a_cluster(style, entry):
    # The three styles together cover each pair.
    pairs = [*combinations(EDITS, 2)][[*STYLES].index(style) :: len(STYLES)]
    counts = Counter()
    for seed, names in enumerate([*zip(EDITS), *pairs]):
        try:
            Editor(random.Random(seed)).edit(Service(style, entry, job_fields={"a": False}), *names)
        except IndexError:
            continue
        counts[outcome_of(Service(style, entry), names, seed)] += 1
    print(dict(counts))
    assert counts["clean"] > 30 > 10 * counts["needless 1"]


def refusal_after(history, new):
    """Run the releases of `history`, which each leave a job; return why `new` cannot start."""
    with InProcessCluster(history[0].App, nodes=1) as cluster:
        for each in history:
            cluster.deploy(each.App)
            type("Remote", (BlockingProxy, each.App), {})(cluster).notify(86_400)
        try:
            cluster.deploy(new.App)
        except RaftError as error:
            return str(error)
    return ""


def test_a_job_from_before_a_required_field_is_named_as_a_condition():
    editor = Editor(random.Random(0))
    first = Service("struct", "row")
    second = editor.edit(first, "add_job_field")
    old, new = second.load(), editor.edit(second, "require_job_field").load()
    assert checked(old, new).conditions[0].startswith("Each pending job has Mail.n0, even one")
    assert "pending job" in refusal_after([first.load(), old], new)
    assert not refusal_after([old], new)


def test_a_dict_default_with_unsorted_keys_is_no_change():
    service = Service("struct", "row")
    assert checked(service.load(), service.load()).changes == []


def test_the_types_of_a_rolled_back_release_are_named_by_its_plan_and_by_the_next_report():
    editor, first = Editor(random.Random(0)), Service("struct", "row")
    old, reverted = first.load(), editor.edit(first, "add_member").load()
    new = Service("struct", "row", members=["open", "other"])
    assert "later releases must keep the wider types" in checked(old, reverted).plan[-1]
    assert ROLLED_BACK in checked(old, new.load()).conditions
    assert "rows may hold 'n0'" in refusal_after([old, reverted, old], new.load())


@pytest.mark.deep
@pytest.mark.parametrize("between", EDITS)
def test_a_node_refuses_a_release_that_has_passed_only_if_a_condition_says_so(between):
    """The release `between` has run before the previous one, or was rolled back to that."""
    refusals = 0
    for name, is_rolled_back in product(EDITS, [True, False]):
        editor = Editor(random.Random(0))
        first = Service("struct", "row", job_fields={"copies": False})
        try:
            second = editor.edit(first, between)
            services = [first, second, first] if is_rolled_back else [first, second]
            new = editor.edit(services[-1], name).load()
        except IndexError:
            continue
        history = [each.load() for each in services]
        report = checked(history[-1], new)
        if report.ok and checked(*history[:2]).ok and (refusal := refusal_after(history, new)):
            refusals += 1
            if "pending job" in refusal:
                assert any("pending job" in each for each in report.conditions), (name, refusal)
            else:
                assert ROLLED_BACK in report.conditions, (name, refusal)
    assert refusals or between != "add_member"
