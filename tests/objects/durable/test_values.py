"""A value comes back equal, or the command fails, changes nothing, and says where."""

import json
import subprocess
import sys

import pytest
from twisted.logger import capturedLogs

from raft.errors import BadCommand, CommandError
from raft.objects.durable.schema.plain_json import json_of
from raft.objects.durable.values.json_forms import JsonInput, to_json
from tests.objects.durable.releases import Release, refusal

CLASSES = """
T = TypeVar("T")
Id = NewType("Id", int)
Json = Union[None, int, str, list["Json"], dict[str, "Json"]]
class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"
class Planet(enum.Enum):
    EARTH = (5.9, 6.3)
class Level(enum.IntEnum):
    LOW = 1
class Right(enum.Flag):
    READ = 1
    WRITE = 2
@dataclass
class Item:
    name: str
    tags: list[str] = dataclasses.field(default_factory=list)
@dataclass
class Special(Item):
    extra: int = 0
@frozen(cache_hash=True)
class Card:
    _number: str
@dataclass(eq=False)
class Loose:
    meta: Any = dataclasses.field(default=None, compare=False)
class Point(NamedTuple):
    x: int
    y: int = 0
class Packed(Struct, rename="camel", tag=True):
    unit_price: Decimal
    note: Union[str, UnsetType] = UNSET
class Options(TypedDict, total=False):
    size: "Required[int]"
    due: date
class Other(TypedDict):
    name: str
    due: "NotRequired[date]"
@dataclass
class Box(Generic[T]):
    content: T
@dataclass
class DateBoxes(Box[date], Generic[T]):
    more: list[T]
@dataclass
class Tree:
    children: "list[Tree]"
    next: Optional[Self] = None
@dataclass
class Add:
    left: "Add | Neg | int"
    right: "Add | Neg | int"
@dataclass
class Neg:
    of: "Add | Neg | int"
"""
MODELS = """
import pathlib
class User(pydantic.BaseModel):
    name: str = pydantic.Field(alias="Name", min_length=1)
    site: pydantic.HttpUrl | None = None
    home: pathlib.Path = pathlib.Path("/")
    key: pydantic.SecretStr = pydantic.SecretStr("k")
    seen: pydantic.AwareDatetime | None = None
    data: pydantic.JsonValue = None
    friends: list["User"] = []
class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]
class Ids(pydantic.RootModel[list[UUID]]): ...
class Open(pydantic.BaseModel, extra="allow"):
    _secret: int = 0
@pydantic.dataclasses.dataclass
class Checked:
    count: int = pydantic.Field(default=1, gt=0)
"""
APP = """
class App(Durable):
    rows: Table[int, {0}]
    @command
    def put(self, value: {0}) -> {0}:
        self.rows[1] = value
        return value
    @query
    def get(self) -> {0}:
        return self.rows[1]
    @query
    def make(self, code: str) -> {0}:
        return eval(code)
"""


def release_for(hint):
    has_models = any(each in hint for each in ("User", "Page", "Ids", "Open", "Checked"))
    return Release(CLASSES + MODELS * has_models + APP.format(hint))


EXACT = {
    "float": ["nan", "-0.0", "-inf"],
    "bytes": ["b'\\0\\xff'"],
    "Decimal": ["Decimal('1.50')", "Decimal('NaN')"],
    "Id": ["2**64 - 1"],
    "datetime": ["datetime(2030, 1, 2)", "datetime(2030, 1, 2, tzinfo=timezone(HOUR))"],
    "tuple[time, timedelta, UUID]": ["(time(3, tzinfo=UTC), timedelta.min, UUID(int=1))"],
    "ZoneInfo": ["BERLIN"],
    "Annotated[int, Meta(ge=0)] | tuple[int, int]": ["1", "(1, 2)"],
    "tuple[Color, Planet, Right, Right]": ["(Color.RED, Planet.EARTH, Right(3), Right(0))"],
    "Literal['a', 1, None, Color.RED]": ["'a'", "1", "None", "Color.RED"],
    "Any": ["{'a': [1, None, 2.5], '$type': 'x'}"],
    "Json": ["{'a': [1, {'b': None}]}"],
    "list": ["[1, 'a']"],
    "set[tuple[int, str]]": ["{(1, 'a')}"],
    "frozenset[Card]": ["frozenset({Card('1')})"],
    "deque[int]": ["deque([1, 2], maxlen=2)", "deque()"],
    "dict[int, date]": ["{2: date.min, 1: date.max}"],
    "dict[tuple[int, Color], bytes]": ["{(1, Color.RED): b'a'}"],
    "dict[Point, int]": ["{Point(1, 2): 3}"],
    "dict[date | str, int]": ["{date.min: 1, '0001-01-01': 2}"],
    "defaultdict[str, list[int]]": ["defaultdict(list, {'a': [1]})"],
    "Counter[str]": ["Counter('aab')"],
    "OrderedDict[str, int]": ["OrderedDict(b=1, a=2)"],
    "Mapping[str, Sequence[int]]": ["{'a': [1]}"],
    "int | str | None": ["1", "'1'", "None"],
    "bool | int | float": ["True", "1", "1.0"],
    "date | datetime | str": ["date.min", "datetime.min", "'0001-01-01'"],
    "Decimal | UUID | bytes": ["Decimal(1)", "UUID(int=1)", "b'a'"],
    "Color | str | Level | int": ["Color.RED", "'red'", "Level.LOW", "1"],
    "Literal['auto'] | str": ["'auto'", "'other'"],
    "list[str] | str": ["['a']", "'a'"],
    "list[int] | list[date] | set[int]": ["[1]", "[date.min]", "{1}"],
    "tuple[int, int] | tuple[int, int, int]": ["(1, 2)", "(1, 2, 3)"],
    "Item | Special | Card | None": ["Item('a')", "Special('a', [], 1)", "Card('1')", "None"],
    "Item | dict[str, str]": ["Item('a')", "{'name': 'a'}", "{'$type': 'Item'}"],
    "Options | Other": ["{'size': 1}", "{'name': 'a', 'due': date.min}", "{'name': 'a'}"],
    "Point": ["Point(1)"],
    "Packed": ["Packed(Decimal(1))", "Packed(Decimal(1), 'a')"],
    "Box[Box[UUID]]": ["Box(Box[UUID](UUID(int=1)))"],
    "DateBoxes[Decimal]": ["DateBoxes(date.min, [Decimal(1)])"],
    "Tree": ["Tree([Tree([])], Tree([]))"],
    "Add | Neg | int": ["Add(Neg(Add(1, 2)), 3)"],
    "Annotated[list[int], Meta(max_length=1)]": ["[1]"],
    "User": [
        "User(Name='a', site='http://a.test', key='x', data={'a': [1]}, friends=[User(Name='b')])"
    ],
    "Page[date]": ["Page[date](items=[date.min])"],
    "tuple[Ids, Checked]": ["(Ids([UUID(int=1)]), Checked(2))"],
}


@pytest.mark.parametrize("hint", EXACT)
def test_a_value_comes_back_the_same_as_argument_row_result_and_json(hint):
    release = release_for(hint)
    node = release.machine.served.fields[0].converter
    for code in EXACT[hint]:
        value = release.value(code)
        as_json = json.loads(json.dumps(to_json(node, value), allow_nan=False))
        found = [release.proxy.put(value), release.proxy.get(), JsonInput().value(node, as_json)]
        ((_, row),) = release.machine.store["rows"].forwards(b"")
        without_class = json.dumps(json_of(node.spec(), row, False), allow_nan=False)
        found.append(JsonInput().value(node, json.loads(without_class)))
        assert [repr(each) for each in found] == [repr(value)] * 4
        assert release.do("self.rows[1]").last_writes == []


@pytest.mark.parametrize(
    ("hint", "given", "found"),
    [
        ("float", "3", "3.0"),
        ("bytes", "bytearray(b'a')", "b'a'"),
        ("bytes", "memoryview(b'a')", "b'a'"),
        ("Box[float]", "Box(2**53 + 1)", "Box(2**53 + 1)"),
        ("Decimal | None", "3", "Decimal(3)"),
        ("int", "Level.LOW", "1"),
        ("Level", "1", "Level.LOW"),
        ("list[int]", "(1,)", "[1]"),
        ("Point", "(1, 2)", "Point(1, 2)"),
        ("dict[str, int]", "Counter('a')", "{'a': 1}"),
        ("defaultdict[str, int]", "{'a': 1}", "defaultdict(int, {'a': 1})"),
        ("date", "type('Day', (date,), {})(2030, 1, 2)", "date(2030, 1, 2)"),
        (
            "datetime",
            "datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1)",
            "datetime(2026, 10, 25, 2, 30, tzinfo=timezone(HOUR))",
        ),
        (
            "datetime",
            "datetime(1880, 1, 1, tzinfo=BERLIN)",
            "datetime(1880, 1, 1, 0, 0, 32, tzinfo=timezone(timedelta(minutes=54)))",
        ),
    ],
)
def test_an_equal_value_of_another_class_comes_back_as_annotated(hint, given, found):
    release = release_for(hint).do(f"self.rows[1] = {given}")
    assert repr(release.see("self.rows[1]")) == repr(release.value(found))


@pytest.mark.parametrize(
    ("hint", "code", "text"),
    [
        ("int", "'1'", "]: expected int, got str; convert it"),
        ("int", "1.5", "]: expected int, got float"),
        ("str", "bytearray(b'a')", "]: expected str, got bytearray"),
        ("tuple[int, ...]", "{1}", "got set"),
        ("Item", "Item(UNSET)", "].name: it is missing"),
        ("list[int]", "[1, 2**64]", "][1]: an int has at most 64 bits; use a Decimal"),
        ("Item", "Item('\\ud800')", "].name: a string has a lone surrogate"),
        ("Item", "Item('a', ['b', None])", "].tags[1]: expected str, got None"),
        ("Item", "Item('a', 'b')", "].tags: expected list[str], got str"),
        ("list[Item]", "[Special('a')]", "][0]: a Special would come back as a Item; annotate"),
        ("Item | None", "Special('a')", "annotate it as Item | Special"),
        ("Decimal", "0.1", "]: expected Decimal, got float"),
        ("date", "datetime(2030, 1, 2, 3)", "]: this datetime would come back as a date"),
        ("Color", "'red'", "]: this str would come back as a Color"),
        ("Color", "'RED'", "]: it is not a member of Color; its values are 'red', "),
        ("Literal['a']", "'b'", "]: it is not a member of Literal['a']"),
        ("Loose", "Loose({'price': Decimal(1)})", "].meta.price: this Decimal would come back as"),
        ("Any", "[object()]", "][0]: a object is not a plain value; annotate its type"),
        ("Any", "{1}", "]: this set would come back as a list"),
        ("Any", "Item('a')", "]: this Item would come back as a dict"),
        ("Options", "{'size': 1, 'sise': 2}", "]: sise is not a field of Options"),
        ("Options", "{}", "].size: it is missing"),
        ("tuple[int, int]", "(1, 2, 3)", "got 3 items"),
        ("defaultdict[str, int]", "defaultdict(lambda: 5)", "use a dict and its get()"),
        ("Tree", "(t := Tree([]), t.children.append(t))[0]", "]: it contains itself"),
        ("Any", "eval('[' * 150 + ']' * 150)", "nests deeper than 128 levels"),
        ("Annotated[int, Meta(ge=0)]", "-1", "]: Expected `int` >= 0"),
        ("Open", "Open(more=uuid4())", "]: the extra field more would not come back"),
        ("Open", "(o := Open(), setattr(o, '_secret', 1))[0]", "]: _secret is not a field of Open"),
    ],
)
def test_any_other_value_fails_a_command_a_query_and_a_call_with_its_place(hint, code, text):
    release = release_for(hint)
    found = release.failure(f"self.rows[2] = self.rows[1] = {code}")
    assert found.startswith("bad-value: rows[...]")
    assert text in found
    with pytest.raises(CommandError, match="the result of make") as caught:
        release.proxy.make(code)
    assert text.removeprefix("]") in caught.value.detail
    if hint not in ("Color", "Decimal"):
        with pytest.raises(BadCommand, match=r"put\(\): value"):
            release.proxy.put(release.value(code))


@pytest.mark.parametrize(
    ("hint", "text"),
    [
        ("complex", "App.rows: complex cannot be stored; use a number"),
        ("Box[list[Callable[[], int]]]", "App.rows.content: Callable cannot be stored"),
        (
            "Box[Table[str, int]]",
            "App.rows.content: only a field of the class itself can be a Table",
        ),
        ("defaultdict[str, Item]", "use a dict and its setdefault()"),
        ("'Unknown'", "App.rows: an annotation cannot be resolved (name 'Unknown'"),
    ],
)
def test_a_type_that_cannot_be_stored_is_refused_at_the_start(hint, text):
    assert text in refusal(f"{CLASSES}class App(Durable):\n    rows: Table[int, {hint}]")


@pytest.mark.parametrize(
    "change",
    [
        "self.rows[1].tags.append('x')",
        "self.rows.get(1).tags += ['x']",
        "self.rows.setdefault(1, Item('b')).tags.append('x')",
        "for each in self.rows.values(): each.tags.append('x')",
        "for _, each in self.rows.range(reverse=True): each.tags.append('x')",
        "row = self.rows.pop(1); self.rows[1] = row; row.tags.append('x')",
        "self.rows[1] = row = Item('a'); row.tags.append('x')",
        "self.rows[2] = self.rows[1]; self.rows[2].tags.append('x')",
        "tags = self.rows[1].tags; self.rows[1] = Item('a', tags); tags.append('x')",
        "old = self.rows[1]; self.rows[1] = Item('a', ['x']); old.tags.append('y')",
    ],
)
def test_a_change_in_place_is_stored(change):
    release = release_for("Item").do("self.rows[1] = Item('a')").do(change)
    assert set(release.see("[tuple(each.tags) for each in self.rows.values()]")) == {("x",)}


def test_the_order_of_a_dict_is_part_of_its_value():
    release = release_for("OrderedDict[str, int]").do("self.rows[1] = OrderedDict(a=1, b=1)")
    assert release.do("self.rows[1].move_to_end('a')").see("list(self.rows[1])") == ["b", "a"]


def test_a_misspelt_attribute_of_a_row_fails_the_command():
    release = release_for("Item").do("self.rows[1] = Item('a')")
    assert "nmae is not a field of Item" in release.failure("self.rows[1].nmae = 'b'")


@pytest.mark.parametrize(
    ("head", "hook"),
    [
        ("@define\nclass Row:", "def __attrs_post_init__(self):"),
        ("@dataclass\nclass Row:", "def __post_init__(self):"),
        ("class Row(Struct):", "def __post_init__(self):"),
        (
            "class Row(pydantic.BaseModel):",
            "@pydantic.model_validator(mode='after')\n    def v(self):",
        ),
    ],
)
def test_a_new_validator_checks_arguments_and_not_stored_rows(head, hook):
    first = Release(f"{head}\n    n: int\n{APP.format('Row')}").do("self.rows[1] = Row(n=0)")
    check = f"    {hook}\n        if not self.n: raise ValueError('zero')\n        return self\n"
    second = first.then(f"{head}\n    n: int\n{check}{APP.format('Row')}")
    assert second.proxy.get().n == 0
    assert type(second.proxy.get()) is second.module.Row
    with pytest.raises(CommandError, match=r"put\(\): value: .*zero"):
        second.write(["put", {"value": {"n": 0}}])


def test_a_large_row_is_reported_once_long_before_it_is_refused():
    release = release_for("bytes")
    with capturedLogs() as events:
        release.do("self.rows[1] = bytes(200_000)")
        assert events == []
        release.do("self.rows[1] = bytes(300_000)").do("self.rows[2] = bytes(300_000)")
    assert [(each["field"], each["size"]) for each in events] == [("rows", 292)]
    assert "at most 4 MiB; keep a large" in release.failure("self.rows[1] = bytes(4 << 20)")


@pytest.mark.skipif(sys.version_info < (3, 12), reason="the `type` statement")
def test_type_statements_may_be_generic_and_recursive():
    source = """
type Pairs[T] = list[tuple[T, T]]
type Nested = date | str | list[Nested] | dict[str, Nested]
type Rows = Table[int, Box[Pairs[Nested] | None]]
@dataclass
class Box[T]:
    content: T
class App(Durable):
    rows: Rows
"""
    code = "Box([([date.min, {'a': ['0001-01-01']}], 'b')])"
    second = (
        Release(source).do(f"self.rows[1] = {code}").then(source.replace("date |", "date | int |"))
    )
    assert second.see("self.rows[1]") == second.value(code)


@pytest.mark.slow
def test_pydantic_is_not_imported_for_a_class_without_it():
    code = (
        "import sys; from tests.objects.durable.releases import Release\n"
        "Release('class App(Durable):\\n    rows: Table[int, list]').do('self.rows[1] = [1]')\n"
        "sys.exit('pydantic' in sys.modules)"
    )
    root = __file__.rpartition("/tests/")[0]
    subprocess.run([sys.executable, "-c", code], check=True, cwd=root)


@pytest.mark.parametrize("base", ["dict", "list", "frozenset", "float", "str", "Exception"])
def test_a_record_that_inherits_from_a_built_in_type_is_refused(base):
    source = f"@dataclass\nclass Row({base}):\n    name: str = ''{APP.format('Row')}"
    assert "Row cannot be stored" in refusal(source)


def test_an_attribute_that_an_undecorated_subclass_of_a_record_adds_fails_the_command():
    release = Release(f"{CLASSES}class Row(Item):\n    total: int = 0{APP.format('Row')}")
    assert "total is not a field of Row" in release.failure(
        "self.rows[1] = it = Row('a'); it.total = 1"
    )


def test_the_first_moment_of_an_eastern_zone_is_stored():
    code = "datetime.min.replace(tzinfo=timezone(timedelta(seconds=3208)))"
    release = release_for("datetime").do(f"self.rows[1] = {code}")
    assert release.see("self.rows[1]") == release.value(code)


@pytest.mark.parametrize("decorator", ["frozen", "dataclass"])
def test_a_field_whose_name_is_not_ascii_does_not_fall_back_to_its_default(decorator):
    release = Release(f"@{decorator}\nclass Fee:\n    gebühr: int = 0{APP.format('Fee')}")
    assert release.proxy.put(release.module.Fee(2)) == release.proxy.get() == release.module.Fee(2)
