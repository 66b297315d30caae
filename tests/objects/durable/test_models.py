"""pydantic models come back with their set fields and extras, and nothing converts them twice."""

import pytest

from raft.errors import BadCommand, CommandError
from raft.objects import BlockingProxy
from raft.objects.durable.machine import DurableMachine
from raft.objects.durable.values import carried_fields
from raft.objects.durable.values.converters import report_once
from raft.testing import InProcessCluster
from tests.objects.durable.releases import Release, advised, refusal, with_keywords
from tests.objects.durable.test_migrations import migrating

HEAD = """
import html, ipaddress, pathlib
from pydantic import *
from raft.objects import convert_rows
Tier = enum.Enum("Tier", {"free": "f", "paid": "p"})
"""
APP = """
class App(Durable):
    rows: Table[int, Row]
    @command
    def save(self, key: int, row: Row) -> Row:
        self.rows[key] = row
        return row
    @query
    def find(self, key: int) -> Row:
        return self.rows[key]
"""


def source(*lines, base="(BaseModel)", decorator=""):
    body = "".join(f"    {each}\n" for each in lines)
    return f"{HEAD}{decorator}\nclass Row{base}:\n{body}{APP}"


def caller(code, release):
    module = Release(code).module
    return module, type("Remote", (BlockingProxy, module.App), {})(release)


def whole(value):
    return repr(value), getattr(value, "model_dump", dict)(exclude_unset=True)


OPEN = "(BaseModel, extra='allow')"
USER = "name: str = ''", "plan: str = 'free'"
ESCAPED = "text: Annotated[str, AfterValidator(lambda it: html.escape(it))] = ''"
PARSED = "tags: Annotated[list[str], BeforeValidator(lambda it: it.split())]", "n: PositiveInt = 1"


@pytest.mark.parametrize(
    ("code", "value"),
    [
        (source(*USER), "Row(plan='free')"),
        (source("id: UUID = Field(default_factory=uuid4)", *USER), "Row(name='a')"),
        (source("inner: list[Self] = []", *USER), "Row(inner=[Row(), Row(name='a')])"),
        (source(*(f"f{n}: int = 0" for n in range(70))), "Row(f3=0, f69=1)"),
        (source("a: str = Field(alias='b')", "b: str = Field(alias='c')"), "Row(b='1', c='2')"),
        (source(*USER, base=OPEN), "Row(**{'_links': [1], '$ref': {'a': None}})"),
        (source(ESCAPED), "Row(text='Q&A')"),
        (source(*PARSED, base="(BaseModel, frozen=True)"), "Row(tags='a b')"),
        (source("a: Json[list[int]]", "b: Base64Bytes"), "Row(a='[1]', b=b'/w==')"),
        (
            source("size: ByteSize", "a: Json", "b: BaseModel | None = None"),
            "Row(size='1KB', a='[1]')",
        ),
        (source("root: list[int]", base="(RootModel)"), "Row([1])"),
        (
            source(
                "a: list[Tier]", "b: Tier = Tier.free", base="(BaseModel, use_enum_values=True)"
            ),
            "Row(a=['p'])",
        ),
        (
            source("a: pathlib.Path", "b: ipaddress.IPv4Address", base="", decorator="@dataclass"),
            "Row(pathlib.Path('a'), ipaddress.IPv4Address(1))",
        ),
    ],
    ids=range(13),
)
def test_a_value_comes_back_whole_as_argument_row_and_result(code, value):
    release = Release(code)
    given = release.value(value)
    assert whole(release.proxy.save(1, given)) == whole(release.proxy.find(1)) == whole(given)
    assert release.do("self.rows[1]").last_writes == []


def test_a_table_of_sqlmodel_can_be_stored_and_changed():
    pytest.importorskip("sqlmodel")
    key = "id: UUID = sqlmodel.Field(default_factory=uuid4, primary_key=True)"
    base = "(sqlmodel.SQLModel, table=True)"
    release = Release(source(key, *USER, base=base, decorator="import sqlmodel"))
    release.proxy.save(1, given := release.value("Row(name='a')"))
    found = release.do("self.rows[1].sqlmodel_update({'plan': 'paid'})").proxy.find(1)
    assert (found.id, found.model_dump(exclude_unset=True)) == (
        given.id,
        {"name": "a", "plan": "paid"},
    )


def test_the_marks_keep_their_format_and_plain_readers_do_not_see_them():
    release = Release(source(*USER, base=OPEN)).do("self.rows[1] = Row(name='a', b=1)")
    stored = b"\x84\xa4name\xa1a\xa4plan\xa4free\xa2$x\xc4\x04\x81\xa1b\x01\xa2$u\xc4\x01\x02"
    assert release.last_writes[0][2] == stored
    shown = {"name": "a", "plan": "free", "b": 1}
    assert release.read(["find", {"key": 1}]) == shown
    assert release.write(["save", {"key": 2, "row": {"name": "a", "b": 1}}]) == shown


@pytest.mark.parametrize("mark", ["$converted", "$carried", "$u", "$x"])
def test_json_cannot_forge_a_mark(mark):
    with pytest.raises(CommandError, match="is not a field"):
        Release(source(ESCAPED)).write(["save", {"key": 1, "row": {"text": "<", mark: "\x01"}}])


def test_the_node_checks_what_it_does_not_parse_again():
    release = Release(source(*PARSED))
    module, old = caller(source(PARSED[0], "n: int = 1"), release)
    with pytest.raises(CommandError, match="greater than 0"):
        old.save(1, module.Row(tags="a", n=0))


PREFERENCES = "class Inner(BaseModel):\n    key: str = 'gpg'\n    other: int = 1\n"
UPPER = "Annotated[str, AfterValidator(str.upper)]"


@pytest.mark.parametrize(
    "field",
    [
        "key: str = 'gpg'",
        f"key: {UPPER} = 'gpg'",
        "key: list[str] = ['gpg']",
        "key: Inner = Inner()",
        "key: Inner = Field(default_factory=Inner)",
        "key: list[Inner] = [Inner(other=2)]",
    ],
)
@pytest.mark.parametrize("text", ["a", "Q&A"])
@pytest.mark.parametrize("loads_first", [False, True])
def test_a_loaded_value_stays_when_its_default_changes(field, text, loads_first):
    # The node must not validate the default of `mail`, and "Q&A" makes the argument converted.
    code = source(field, ESCAPED, "mail: str = Field('', min_length=3)", decorator=PREFERENCES)
    first = Release(code).do(f"self.rows[1] = Row(text={text!r})")
    release = first.then(code.replace("gpg", "plain"))
    proxy = type("Remote", (BlockingProxy, first.module.App), {})(release)
    loaded = (first.proxy if loads_first else proxy).find(1)
    for key, each in enumerate([loaded, loaded.model_copy(), loaded.model_copy(deep=True)]):
        proxy.save(key, each)
        assert whole(release.see(f"self.rows[{key}]")) == whole(loaded)
    assert "gpg" in repr(loaded)
    assert repr(loaded.model_fields_set) == "{'text'}"


def test_a_loaded_value_stays_after_a_rollback_and_under_another_name():
    new = source("tier: str = 'paid'", "name: str = ''")
    new = with_keywords(new, renamed={"Row.tier": "plan"})
    first = Release(source(*USER)).do("self.rows[1] = Row()").then(new).do("self.rows[2] = Row()")
    release = first.then(source(*USER))
    proxy = type("Remote", (BlockingProxy, first.module.App), {})(release)
    for key in 1, 2:
        proxy.save(key, proxy.find(key).model_copy(update={"name": "b"}))
    assert release.see("[it.plan for it in self.rows.values()]") == ["free", "paid"]


@pytest.mark.parametrize("base", ["(BaseModel)", "(BaseModel, validate_assignment=True)", OPEN])
def test_a_loaded_value_stays_when_another_field_is_assigned(base):
    first = Release(source(*USER, base=base)).do("self.rows[1] = Row()")
    release = first.then(first.source.replace("'free'", "'trial'"))
    proxy = type("Remote", (BlockingProxy, first.module.App), {})(release)
    (row := proxy.find(1)).name = "b"
    assert whole(proxy.save(1, row)) == ("Row(name='b', plan='free')", {"name": "b"})


def test_a_field_that_was_not_loaded_gets_the_default_of_the_node():
    old = Release(source("name: str = ''")).do("self.rows[1] = Row()")
    module, proxy = caller(source(*USER), old)
    release = old.then(source(*USER).replace("'free'", "'trial'"))
    for each in proxy.find(1), module.Row():
        assert type(proxy)(release).save(2, each).plan == "trial"


def test_the_loaded_values_are_in_the_list_that_earlier_releases_ignore():
    release = Release(source(*USER)).do("self.rows[1] = Row(name='a')")
    operation = next(it for it in release.machine.served.operations if it.name == "save")
    row = operation.plain((1, release.proxy.find(1)), {})["row"]
    assert row == {"name": "a", "$defaults": [b"\x81\xa4plan\xa4free"]}
    with pytest.raises(CommandError, match="defaults is not a field"):
        release.write(["save", {"key": 1, "row": {"$defaults": [b"\x81"]}}])


def test_a_constraint_binds_callers_but_no_timer():
    release = Release(source(*USER) + "    @command\n    def take(self, n: PositiveInt): ...\n")
    with pytest.raises(BadCommand, match="n: Input should be greater than 0"):
        release.proxy.take(-500)
    with pytest.raises(CommandError, match="greater than 0"):
        release.write(["take", {"n": -500}])
    release.do("self.start_timer('a', 1, self.take, 0)")


def test_a_hook_changes_no_stored_field_but_fills_a_new_one():
    hook = "def model_post_init(self, _): self.total, self.lines[:], self.new = 121, [], 1; 1 / 0"
    fields = "total: int", "lines: list[int]"
    first = Release(source(*fields)).do("self.rows[1] = Row(total=119, lines=[1])")
    found = first.then(source(*fields, "new: int = 0", hook)).see("self.rows[1]")
    assert (found.total, found.lines, found.new) == (119, [1], 1)


def test_a_failed_inner_command_leaves_its_fields_unset():
    release = Release(source(*USER, base=OPEN)).do("self.rows[1] = Row()")
    inner = "self.rows[1].name = self.rows[1].more = 'a'; 1 / 0"
    assert (
        release.do(f"row = self.rows[1]\ntry: self.do({inner!r})\nexcept: pass").last_writes == []
    )


def test_unset_fields_outlast_a_rollback_a_new_field_and_a_migration():
    old, new = source("name: str = ''", "size: str = ''"), source(*USER, "size: str = ''")
    release = Release(old).then(new).do("self.rows[1] = Row(size='1')")
    release = release.then(old).do("self.rows[1].size = '2'")
    last = source(*USER, "size: int = 0", "added: bool = False")
    body = "convert_rows(self.rows, lambda row: {'size': int(row.size)})"
    release = release.then(migrating(last, body))
    release.migrate()
    assert release.proxy.find(1).model_dump(exclude_unset=True) == {"size": 2}


@pytest.mark.parametrize("change", ["self.rows[1].name = 'b'", "self.rows[1] = Row(name='b', a=5)"])
def test_extras_become_declared_fields_and_outlast_a_release_without_them(change):
    first = Release(source(*USER, base=OPEN)).do("self.rows[1] = Row(a=1, b=2)")
    second = first.then(source(*USER, "a: int = 0"))
    assert second.see("self.rows[1].a") == 1
    second.do(change).do("self.rows[1].a = 5")
    found = second.then(source(*USER, "a: int = 0", base=OPEN)).proxy.find(1)
    assert found.model_dump(exclude_unset=True) == {"name": "b", "a": 5, "b": 2}


ENQUEUING = """
    @command
    def send(self) -> None:
        self.enqueue("jobs", Row(more=1))
"""


@pytest.mark.parametrize("is_command", [True, False])
def test_a_job_keeps_its_marks_in_a_cluster_whose_upgrade_is_not_final(monkeypatch, is_command):
    module = Release(source("text: str = ''", base=OPEN) + ENQUEUING).module
    monkeypatch.setattr(DurableMachine, "version", 1)
    with InProcessCluster(module.App, upgrades="manual") as cluster:
        queue = cluster.coordination().queue("jobs", module.Row)
        monkeypatch.undo()
        cluster.deploy(module.App)
        assert {it.status()["machine_version"] for it in cluster.nodes.values()} == {1}
        cluster.run(
            cluster.client().write(["send"]) if is_command else queue.put(module.Row(more=1))
        )
        assert cluster.run(queue.get()).value.more == 1


@pytest.mark.parametrize(
    ("base", "decorator"), [("(BaseModel)", ""), ("", "@define"), ("(Struct)", "")]
)
def test_an_older_caller_sends_newer_fields_back_as_they_were(base, decorator, monkeypatch):
    monkeypatch.setattr(carried_fields, "LEAST_RECORDS", 1)
    monkeypatch.setattr(carried_fields.CARRIED_FIELDS, "_most", 1)
    release = Release(source(*USER, ESCAPED)).do("self.rows[1] = Row(plan='paid', text='&')")
    _, old = caller(source(USER[0], base=base, decorator=decorator), release)
    row = [old.find(1) for _ in range(5)][0]  # noqa: RUF015
    old.find(1)
    row.name = "Ada"
    old.save(1, row if decorator or "Struct" in base else row.model_copy(deep=True))
    assert dict(release.proxy.find(1)) == {"name": "Ada", "plan": "paid", "text": "&amp;"}


def test_a_deleted_field_of_a_caller_is_ignored_but_a_newer_one_is_refused():
    with_plan, without = source(*USER), source(USER[0])
    module, proxy = caller(with_plan, Release(with_plan).then(without))
    proxy.save(1, module.Row(plan="paid"))
    module, proxy = caller(with_plan, Release(without).then(with_plan).then(without))
    with pytest.raises(CommandError, match="Row has no field plan"):
        proxy.save(1, module.Row(plan="paid"))


def test_a_field_that_returns_with_another_default_is_refused_with_two_remedies():
    first, wrong, right = (
        source(USER[0], it) for it in ("", "shown: bool = True", "shown: bool = False")
    )
    release = Release(first).then(wrong).then(first).do("self.rows[1] = Row()")
    text = refusal(right, release)
    afresh = with_keywords(
        right, renamed=advised(text, "renamed"), retired=advised(text, "retired")
    )
    assert release.then(afresh).see("self.rows[1].shown") is False
    assert release.then(wrong).then(right).see("self.rows[1].shown") is True


def test_a_lost_zone_and_a_private_attribute_are_reported_once(caplog):
    report_once.cache_clear()
    release = Release(source("at: datetime", "_seen: int = 0"))
    for _ in range(2):
        release.do("self.rows[1] = Row(at=datetime.now(BERLIN))").do("self.rows[1]._seen = 1")
    zone, private = caplog.messages
    assert ("time zone" in zone, "private attribute in rows" in private) == (True, True)


@pytest.mark.parametrize("base", ["(BaseModel)", "(BaseModel, frozen=True)"])
@pytest.mark.parametrize(
    ("kind", "value", "path"),
    [("Row", "Row()", ""), ("dict[str, list[Row]]", "{'a': [Row(), Row()]}", "['a'][1]")],
)
def test_each_private_attribute_that_is_changed_in_place_is_named(caplog, base, kind, value, path):
    report_once.cache_clear()
    code = source("n: int = 0", "_cache: int = 0", "_same: int = 0", "_tags: list = []", base=base)
    release = Release(code.replace("Table[int, Row]", f"Table[int, {kind}]"))
    release.do(f"self.rows[1] = {value}").do("self.rows[1]")
    assert caplog.messages == []
    release.do(f"row = self.rows[1]{path}; row._cache = 1; row._tags.append(1)")
    assert [each.split()[4] for each in caplog.messages] == ["Row._cache,", "Row._tags,"]


def test_a_long_scan_reports_a_private_attribute_of_a_row_that_it_forgets(caplog, monkeypatch):
    report_once.cache_clear()
    monkeypatch.setattr("raft.objects.durable.rows.unit.KEPT_ROWS", 2)
    release = Release(source("n: int = 0", "_seen: int = 0"))
    release.do("self.rows.update((key, Row()) for key in range(9))")
    release.do("self.rows[0]._seen = 1; sum(row.n for row in self.rows.values())")
    assert "Row._seen" in caplog.text
