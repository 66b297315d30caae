"""No release gives a value of an enum to another member, if calls, jobs or keys have that enum."""

import re
import sys
from contextlib import nullcontext

import pytest

from raft.errors import BadConfiguration, RaftError
from raft.internal_interfaces import DEVELOPMENT, JOB_ENUMS
from raft.objects.durable.schema import enum_values
from raft.objects.durable.schema.evolution import ENUMS, recorded_in
from raft.objects.durable.state.store import TYPES
from raft.objects.durable.values.converters import report_once
from raft.objects.release.changes import Changes
from raft.objects.release.description import read
from raft.objects.release.plan import report_on
from raft.testing import InProcessCluster
from tests.node.deployment import Deployment
from tests.objects.durable.releases import HEAD, Release, module_of, refusal
from tests.objects.durable.test_migrations import migrating
from tests.objects.loading import IMPORTS, new_module
from tests.objects.release.deploys import checked, described

SOURCE = """
class Rank(enum.{base}): {members}
@dataclass
class Page:
    rank: Rank
@dataclass
class Other:
    text: str
{classes}
class App(Durable):
    count: int = 0
    {use}
"""
ARGUMENT = "@command\n    def put(self, page: Page) -> None: ..."
RESULT = "@query\n    def get(self) -> dict[str, Rank | None]: ..."
JOB = "@command\n    def put(self, n: int) -> None: self.enqueue('pages', Page(Rank(n)))"
ROWS = "rows: Table[int, Page]"
USES = {
    "argument": (ARGUMENT, ""),
    "result": (RESULT, ""),
    "job": (JOB, ""),
    "key": ("rows: Table[tuple[str, Rank], int]", ""),
    "refusal": ("", "@dataclass\nclass Late(Refusal):\n    rank: Rank"),
    "annotated refusal": ("", "class Late(Refusal):\n    rank: Rank"),
    "refusal with init": ("", "class Late(Refusal):\n    def __init__(self, rank: Rank): ..."),
    "literal": ("@query\n    def get(self) -> Literal[Rank.LOW, Rank.HIGH]: ...", ""),
    "literal in a job": (JOB, "@dataclass\nclass Page:\n    rank: Literal[Rank.LOW, Rank.HIGH]"),
}
FIRST, INSERTED, RENAMED = "LOW = 1; HIGH = 2", "LOW = 1; MID = 2; HIGH = 3", "LOW = 1; TOP = 2"
ALIAS = f"{RENAMED}; HIGH = TOP"


def source(members, use=ARGUMENT, classes="", base="IntEnum"):
    return SOURCE.format(members=members, use=use, classes=classes, base=base)


def advised_members(text):
    return re.search("explicit values: `(.*?)`", text)[1]


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_an_inserted_member_is_refused_with_values_that_work(use):
    first, inserted = Release(source(FIRST, *use)), migrating(source(INSERTED, *use), "pass")
    advised = advised_members(refusal(inserted, first))
    assert advised == "LOW = 1; MID = 3; HIGH = 2"
    first.then(source(advised, *use)).then(first.source)
    report = checked(first.module, module_of(inserted))
    assert (report.verdict, advised_members(str(report))) == ("unsafe", advised)
    assert checked(first.module, module_of(source(advised, *use))).verdict == "safe"


@pytest.fixture
def install(monkeypatch):
    """Return a function that puts a module at the top level, in place of its earlier release."""

    def install(name, code):
        monkeypatch.setitem(sys.modules, name, module := new_module(name))
        module.__file__ = f"{name}.py"
        exec(IMPORTS + HEAD + code, vars(module))

    return install


def helpers(members, job="Page(Rank.HIGH)"):
    return f"""
class Rank(enum.IntEnum): {members}
@dataclass
class Page:
    rank: Rank
class Late(Refusal):
    rank: Rank
def job(): return {job}
"""


def using(line):
    return f"{line}\nclass App(Durable):\n    count: int = 0"


@pytest.mark.parametrize(
    "job",
    ["Page(Rank.HIGH)", "Rank.HIGH", "(7, Rank.HIGH)", "{'a': [Rank.HIGH]}", "{Rank.HIGH: 1}"],
)
@pytest.mark.parametrize("home", ["paging", "moved"])
def test_any_job_that_a_helper_has_built_keeps_its_meaning(job, home, install, monkeypatch):
    install("paging", helpers(FIRST, job).replace("(Refusal)", ""))
    first = Release(using("from paging import job")).do("self.enqueue('pages', job())")
    monkeypatch.delitem(sys.modules, "paging")
    install(home, helpers(INSERTED, job).replace("(Refusal)", ""))
    advised = advised_members(refusal(code := using(f"from {home} import job"), first))
    assert advised == "LOW = 1; MID = 3; HIGH = 2"
    install(home, helpers(advised, job))
    first.then(code)


@pytest.mark.parametrize("job", ["Page(Rank.HIGH)", "{'rank': Rank.HIGH}"])
def test_a_namesake_is_not_taken_for_a_class_that_has_not_moved(job, install):
    install("paging", helpers(FIRST, job).replace("(Refusal)", ""))
    install("other", helpers(INSERTED, job).replace("(Refusal)", ""))
    code = using("from paging import job; from other import Page, Rank")
    Release(code).do("self.enqueue('pages', job())").then(code)


@pytest.mark.parametrize(
    "job", ["{Rank.LOW: 'a'}", "{'a': [1, True, {'b': Rank.LOW}]}", "[[], [Rank.LOW]]"]
)
def test_the_enum_of_a_plain_job_is_found_in_keys_and_nested_parts(job, install):
    code = using("from paging import Rank")
    install("paging", f"class Rank(enum.IntEnum): {FIRST}")
    first = Release(code).do(f"self.enqueue('pages', {job})")
    install("paging", f"class Rank(enum.IntEnum): {INSERTED}")
    assert "Rank.MID has the value 2" in refusal(code, first)


def test_the_enum_of_a_plain_job_is_recorded_by_each_release_and_not_by_each_job(
    install, monkeypatch
):
    code, put = using("from paging import Rank"), "self.enqueue('pages', Rank.LOW)"
    install("paging", f"class Rank(enum.IntEnum): {FIRST}")
    release = Release(code).do(put)
    for members in ALIAS, RENAMED:
        install("paging", f"class Rank(enum.IntEnum): {members}")
        release = release.then(code)
    release.do(put)
    monkeypatch.delattr(enum_values, "with_uses")
    release.do(put)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("import paging", "import paging"),
        ("from paging import job", "from paging import job"),
        ("from paging import Late", "import paging"),
        ("import paging", "from paging import Late"),
    ],
)
def test_a_refusal_of_another_module_counts(before, after, install):
    install("paging", helpers(FIRST))
    committed = read(described((first := Release(using(before))).module)[0].text().encode())
    install("paging", helpers(INSERTED))
    assert "Rank.MID has the value 2" in refusal(using(after), first)
    assert report_on(Changes(committed, *described(module_of(using(after))))).verdict == "unsafe"


def test_a_refusal_that_the_class_cannot_reach_does_not_count(install):
    install("paging", helpers(FIRST))
    first = Release(using(""))
    install("paging", helpers(INSERTED))
    assert first.then(using("")).see("self.count") == 0


def test_the_check_says_that_it_does_not_know_the_values_of_earlier_releases():
    first, inserted = (module_of(source(each)) for each in (FIRST, INSERTED))
    assert "add --running to get values" in str(checked(first, inserted).changes)
    assert "Rank.TOP = 3" in checked(first, module_of(source(f"{FIRST}; TOP = 3"))).conditions[0]


def test_the_hint_has_all_aliases_that_a_rename_needs():
    first, renamed = Release(source(FIRST)), "Low = 1; High = 2"
    aliases = re.search("renamed, add `(.*?)`", refusal(source(renamed), first))[1]
    first.then(source(f"{renamed}; {aliases}")).then(source(renamed))


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_test_cluster_has_recorded_a_release_when_its_deploy_returns(nodes):
    first, *later = (module_of(source(each)).App for each in (FIRST, ALIAS, RENAMED))
    with InProcessCluster(first, nodes=nodes) as cluster:
        cluster.run(cluster.client().write(["do", {"code": "self.count = 1"}]))
        for each in later:
            cluster.deploy(each)


@pytest.mark.parametrize(
    ("base", "releases", "advised"),
    [
        ("Enum", [FIRST, "LOW = 2; HIGH = 1"], FIRST),
        ("Enum", [FIRST, RENAMED], "LOW = 1; TOP = 3"),
        ("Enum", [FIRST, "LOW = 1", "LOW = 1; NEW = 2"], "LOW = 1; NEW = 3"),
        ("Enum", [FIRST, f"{INSERTED}; MIDDLE = MID"], "LOW = 1; MID = 3; HIGH = 2; MIDDLE = 3"),
        ("Flag", [FIRST, "LOW = 1; MID = 2; HIGH = 4"], "LOW = 1; MID = 4; HIGH = 2"),
        (
            "Flag",
            [
                f"NONE = 0; {FIRST}; ALL = 3",
                "NONE = 0; LOW = 1; MID = 2; HIGH = 4; UP = 5; ALL = 7",
            ],
            "NONE = 0; LOW = 1; MID = 4; HIGH = 2; UP = 3; ALL = 7",
        ),
        ("StrEnum", ["A = 'a'; B = 'x'", "A = 'a'", "A = 'a'; C = 'x'"], "A = 'a'; C = 'c'"),
        ("StrEnum", ["A = 'a'; B = 'b'", "A = 'b'; B = 'a'"], "A = 'a'; B = 'b'"),
        (
            "StrEnum",
            ["A = 'a'; B = 'c'", "A = 'a'; C = 'c'; B = 'b'"],
            "A = 'a'; C = 'c_'; B = 'c'",
        ),
    ],
)
@pytest.mark.parametrize("use", [ARGUMENT, JOB], ids=["argument", "job"])
def test_each_way_to_reuse_a_value_is_refused(base, releases, advised, use):
    release = None
    for members in releases[:-1]:
        release = Release(source(members, use, base=base), release)
    with pytest.raises(BadConfiguration) as caught:
        release.then(source(releases[-1], use, base=base))
    assert advised_members(str(caught.value)) == advised
    release.then(source(advised, use, base=base))


@pytest.mark.parametrize(
    ("base", "releases"),
    [
        ("Enum", [FIRST, ALIAS, RENAMED, FIRST]),
        ("Enum", [FIRST, "LOW = 10; MID = 20; HIGH = 30", FIRST]),
        ("StrEnum", ["SHUT = 'shut'", "CLOSED = 'shut'"]),
        ("StrEnum", ["A = 'a'; B = 'b'", "A = 'a'", "A = 'a'; B = 'b'", "A = 'a'; C = 'b'"]),
        ("Flag", [f"{FIRST}; ALL = 3", f"{FIRST}; TOP = 4; ALL = 7"]),
    ],
)
def test_edits_that_keep_each_meaning_start(base, releases):
    release = None
    for members in releases:
        release = Release(source(members, base=base), release)
    assert release.see("self.count") == 0


@pytest.mark.parametrize("hints", [("Page", "Page | Other"), ("Page | Other", "Page")])
def test_a_union_around_the_enum_does_not_hide_its_history(hints):
    before, after = (ARGUMENT.replace("Page", each) for each in hints)
    assert "Rank.MID" in refusal(source(INSERTED, after), Release(source(FIRST, before)))


def test_an_enum_that_is_only_in_rows_is_migrated():
    first = Release(source(FIRST, ROWS)).do("self.rows[1] = Page(Rank.HIGH)")
    body = "convert_rows(self.rows, lambda row: {'rank': Rank[row.rank.name]})"
    (second := first.then(migrating(source(INSERTED, ROWS), body))).migrate()
    assert second.see("self.rows[1].rank.value") == 3


def test_the_history_has_each_place_once():
    both = f"{ARGUMENT}\n    {RESULT}"
    last = Release(source(FIRST)).then(source(FIRST, both)).then(source(f"{FIRST}; TOP = 3", both))
    assert recorded_in(last.machine.store[TYPES].get(b"")).accepted[ENUMS] == [
        '[[["LOW","1"],["HIGH","2"],["TOP","3"]],["get()[1]","put(page).rank"]]'
    ]


def test_only_the_first_job_of_a_class_touches_its_history(monkeypatch):
    release = Release(source(FIRST, "")).do("self.enqueue('pages', Page(Rank.LOW))")
    assert release.machine.store[JOB_ENUMS].count == 1
    monkeypatch.delattr(enum_values, "with_uses")
    release.do("self.enqueue('pages', Page(Rank.HIGH))")


def test_raft_dev_only_warns(monkeypatch, caplog):
    monkeypatch.setenv(DEVELOPMENT, "1")
    report_once.cache_clear()
    Release(source(FIRST)).then(source(INSERTED))
    assert "A deployed node would refuse this code: Rank.MID has the value 2" in caplog.text


def test_without_a_history_the_arguments_of_commands_are_compared():
    assert "Rank.MID" in refusal(source(INSERTED), Release(source(FIRST)).as_of_0_12())


def test_without_a_history_a_migration_runs_and_can_be_withdrawn_until_then():
    uses = f"{ARGUMENT}\n    {RESULT}\n    {JOB.replace('put', 'page')}"
    first = Release(source(FIRST, uses)).as_of_0_12()
    second = first.then(migrating(source(INSERTED, uses), "pass"))
    second.then(first.source)
    second.migrate()
    assert "Rank.HIGH" in refusal(second.source.replace(INSERTED, FIRST), second)


@pytest.mark.parametrize(("pending", "is_refused"), [(1, False), (2, True)])
def test_without_a_history_a_pending_job_is_compared_with_the_rows(pending, is_refused):
    uses = f"{ROWS}\n    {JOB}"
    (first := Release(source(FIRST, uses))).proxy.put(pending)
    with pytest.raises(BadConfiguration, match="MID has") if is_refused else nullcontext():
        first.as_of_0_12().then(migrating(source(INSERTED, uses), "convert_rows(self.rows, dict)"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "is_refused"),
    [
        ("pass", False),
        ("self.enqueue('pages', Page(Rank.LOW))", False),
        ("self.enqueue('pages', Page(Rank.HIGH))", True),
        ("self.enqueue('pages', [Rank.LOW])", False),
        ("self.enqueue('pages', [Rank.HIGH])", True),
        ("self.start_timer('t', 9999, self.put, Page(Rank.HIGH))", True),
    ],
)
def test_a_backup_is_refused_only_for_a_member_that_it_holds(
    code, is_refused, tmp_path, monkeypatch
):
    uses = f"{ARGUMENT}\n    {JOB.replace('put', 'page')}"
    first, last = (module_of(source(each, uses)).App for each in (FIRST, RENAMED))
    with Deployment(first, nodes=1) as cluster:
        cluster.write(["do", {"code": code}])
        cluster.run(cluster.caller.backup(backup := str(tmp_path / "backup")))
    monkeypatch.delitem(sys.modules, first.__module__)
    with InProcessCluster(last, nodes=1) as cluster:
        with pytest.raises(RaftError, match="add `HIGH = TOP`") if is_refused else nullcontext():
            cluster.run(cluster.client().restore(backup))
        cluster.deploy(last)


@pytest.mark.slow
def test_a_restore_keeps_the_history_of_the_running_cluster(tmp_path):
    first, second, third = (
        module_of(source(each)).App for each in (FIRST, f"{FIRST}; TOP = 3", f"{FIRST}; NEW = 3")
    )
    with Deployment(first, nodes=1) as cluster:
        cluster.write(["do", {"code": "self.count = 1"}])
        cluster.run(cluster.caller.backup(backup := str(tmp_path / "backup")))
        for each in second, first:
            cluster.deploy(each)
            cluster.advance(1)
        cluster.run(cluster.client().restore(backup, replace=True))
        cluster.advance(1)
        with pytest.raises(BadConfiguration, match="which means TOP"):
            cluster.deploy(third)


@pytest.mark.slow
def test_a_node_that_has_missed_the_release_with_the_alias_starts():
    first, alias, last = (module_of(source(each)).App for each in (FIRST, ALIAS, RENAMED))
    with Deployment(first) as cluster:
        cluster.write(["do", {"code": "self.count = 1"}])
        cluster.crash(absent := cluster.follower)
        for code in alias, last:
            for id in sorted(cluster.nodes):
                cluster.install(id, code)
            cluster.write(["do", {"code": "self.count += 1"}])
        cluster.install(absent, last)
        cluster.advance(5)
        assert (cluster.nodes[absent].failure, cluster.problems()) == (None, [])


@pytest.mark.slow
@pytest.mark.parametrize("members", [INSERTED, RENAMED])
def test_a_node_of_a_larger_cluster_refuses_at_the_latest_when_it_has_caught_up(
    members, logged_errors
):
    with Deployment(module_of(source(FIRST)).App) as cluster:
        cluster.write(["do", {"code": "self.count = 1"}])
        with pytest.raises(BadConfiguration, match="which means HIGH"):
            cluster.deploy(module_of(source(members)).App)
        cluster.write(["do", {"code": "self.count += 1"}])
    logged_errors.flush()
