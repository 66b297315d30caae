"""Pairs of releases that store one value in one place, and the expressions to evaluate on it."""

import re
from typing import NamedTuple

CLASSES = """
class Status(enum.Enum):
    OPEN = "open"; DONE = "done"; LATE = "late"
class Plan(str, enum.Enum):
    OPEN = "open"; DONE = "done"; LATE = "late"
class Stage(enum.StrEnum):
    OPEN = "open"; DONE = "done"; LATE = "late"
class Rank(enum.IntEnum):
    OPEN = 1; DONE = 2; LATE = 3
class Step(enum.Enum):
    OPEN = 1; DONE = 2; LATE = 3
class Size(enum.Enum):
    OPEN = (1,); DONE = (2,); LATE = (3,)
class Right(enum.Flag):
    OPEN = 1; DONE = 2; LATE = 4
class Bit(enum.IntFlag):
    OPEN = 1; DONE = 2; LATE = 4
@dataclass(frozen=True, order=True)
class Point:
    a: int; b: str
@frozen(order=True)
class Spot:
    a: int; b: str
class Cell(Struct, frozen=True, order=True):
    a: int; b: str
class Model(pydantic.BaseModel, frozen=True):
    a: int; b: str
class Pair(NamedTuple):
    a: int; b: str
class Entry(TypedDict):
    a: int; b: str
@dataclass
class Odd:
    a: int; b: str
    def __bool__(self): return False
    def __eq__(self, other): return True
"""
ENUMS = "Status", "Plan", "Stage", "Rank", "Step", "Size", "Right", "Bit"
RECORDS = "Point", "Spot", "Cell", "Model", "Pair", "Entry", "Odd"
TYPES = {
    "bool": ("True", "False"),
    "int": ("2", "1"),
    "float": ("2.0", "0.5"),
    "str": ("'done'", "'open'"),
    "bytes": ("b'done'", "b''"),
    "Decimal": ("Decimal('2')", "Decimal('0.50')"),
    "UUID": ("UUID(int=2)", "UUID(int=1)"),
    "date": ("date(2030, 1, 2)", "date(2030, 1, 1)"),
    "time": ("time(2)", "time(1)"),
    "datetime": ("datetime(2030, 1, 2, tzinfo=UTC)", "datetime(2030, 1, 1, tzinfo=UTC)"),
    "timedelta": ("timedelta(2)", "timedelta()"),
    "ZoneInfo": ("BERLIN", "ZoneInfo('UTC')"),
    "pathlib.Path": ("pathlib.Path('done')", "pathlib.Path('open')"),
    "ipaddress.IPv4Address": ("ipaddress.IPv4Address(2)", "ipaddress.IPv4Address(1)"),
    "pydantic.HttpUrl": ("pydantic.HttpUrl('http://b.test')", "pydantic.HttpUrl('http://a.test')"),
    "pydantic.SecretStr": ("pydantic.SecretStr('done')", "pydantic.SecretStr('')"),
    "Literal['open', 'done', 'late']": ("'done'", "'open'"),
    "Literal[1, 2, 3]": ("2", "1"),
    "Literal[Status.OPEN, Status.DONE]": ("Status.DONE", "Status.OPEN"),
    "Any": ("[1, 2]", "{'a': 2}"),
    "int | str": ("2", "'open'"),
    "int | None": ("2", "None"),
    "date | str": ("date(2030, 1, 2)", "'2030-01-02'"),
    "Point | Spot": ("Point(a=2, b='done')", "Spot(a=2, b='done')"),
    "list[int]": ("[1, 2]", "[]"),
    "tuple[int, ...]": ("(1, 2)", "()"),
    "tuple[int, str]": ("(2, 'done')", "(1, 'open')"),
    "set[int]": ("{1, 2}", "{1}"),
    "frozenset[int]": ("frozenset({1, 2})", "frozenset()"),
    "deque[int]": ("deque([1, 2], 2)", "deque()"),
    "dict[str, int]": ("{'a': 2, 'b': 1}", "{'b': 1, 'a': 2}"),
    "OrderedDict[str, int]": ("OrderedDict(a=2, b=1)", "OrderedDict(b=1, a=2)"),
    "defaultdict[str, int]": ("defaultdict(int, a=2)", "defaultdict(int)"),
    "Counter[str]": ("Counter(a=2, b=1)", "Counter(a=1)"),
    "set[Rank]": ("{Rank.DONE}", "{Rank.OPEN, Rank.DONE}"),
    "dict[Rank, int]": ("{Rank.DONE: 1}", "{Rank.OPEN: 2}"),
    "frozenset[Point]": ("frozenset({Point(a=2, b='done')})", "frozenset()"),
    "dict[Point, int]": ("{Point(a=2, b='done'): 1}", "{}"),
    **{it: (f"{it}.DONE", f"{it}.OPEN") for it in ENUMS[:-2]},
    **{it: (f"{it}.DONE", f"{it}.OPEN | {it}.DONE") for it in ENUMS[-2:]},
    **{it: (f"{it}(a=2, b='done')", f"{it}(a=1, b='open')") for it in RECORDS},
}
"""Each annotation, with the values that the expressions get as `x` and `y`."""

EDITS = {
    "added member": [(r"LATE = (\d)", r"LATE = \1; NEW = 8"), ('"late"', '"late"; NEW = "new"')],
    "deleted member": [(r"; LATE = .*", "")],
    "deleted stored member": [(r"; DONE = [^;]*", "")],
    "renamed member": [("DONE =", "SHUT =")],
    "renumbered": [(r"DONE = 2; LATE = \d", "NEW = 2; DONE = 4; LATE = 8")],
    "reordered": [("OPEN = 1; DONE = 2", "OPEN = 16; DONE = 2"), ('"done"', '"shut"')],
    "other base": [
        (r"Status\(enum.Enum", "Status(enum.StrEnum"),
        (r"Plan\(str, ", "Plan("),
        (r"Stage\(enum.StrEnum", "Stage(str, enum.Enum"),
        (r"Rank\(enum.IntEnum", "Rank(enum.Enum"),
        (r"Step\(enum.Enum", "Step(enum.IntEnum"),
        (r"Bit\(enum.IntFlag", "Bit(enum.Flag"),
    ],
    "added field": [("b: str", "b: str; c: int = 0"), (r"(Entry.*\n.*) = 0", r"\1")],
    "retyped field": [("a: int", "a: Decimal")],
    "swapped fields": [("a: int; b: str", "b: str; a: int")],
    "other kind of class": [
        (r"@dataclass\(frozen.*\nclass Point", "class Point(pydantic.BaseModel, frozen=True)"),
        (r"class Pair\(NamedTuple\)", "@dataclass(frozen=True)\nclass Pair"),
        (r"class Entry\(TypedDict\)", "@dataclass(frozen=True)\nclass Entry"),
        (r"class Model\(.*\)", "class Model(TypedDict)"),
        (r"@frozen.*\nclass Spot", "class Spot(NamedTuple)"),
        (r"    def __.*\n", ""),
    ],
}
"""Changes of the classes, as regular expressions with their replacements."""

WRAPPERS = {
    "{}": ("{}", "{}"),
    "list[{}]": ("[{}]", "{}[0]"),
    "dict[str, {}]": ("dict(k={})", "{}['k']"),
    "tuple[int, {}]": ("(0, {})", "{}[1]"),
    "Optional[{}]": ("{}", "{}"),
}
"""An annotation around the type, how to put a value into it, and how to get that value back."""
_ROW = "\n    x: HINT\n    y: HINT\n"
PLACES = {
    "dataclass": f"@dataclass\nclass Row:{_ROW}",
    "attrs": f"@define\nclass Row:{_ROW}",
    "Struct": f"class Row(Struct):{_ROW}",
    "pydantic": f"class Row(pydantic.BaseModel):{_ROW}",
    "enum values": f"class Row(pydantic.BaseModel, use_enum_values=True):{_ROW}",
    "NamedTuple": f"class Row(NamedTuple):{_ROW}",
    "TypedDict": f"class Row(TypedDict):{_ROW}",
    **dict.fromkeys(("row", "field", "key", "timer"), "Row = int\n"),
}

PLAIN = """
x == y; x != y; x == x; x == 2; x == 'done'; x == [1, 2]; x == (1, 2); x == {1, 2}; 2 == x
x == (2, 'done'); x == {'a': 2, 'b': 'done'}; x is None; y is None; x in (2, 'done'); x in [y]
x in {2, 'done'}; 2 in x; 'o' in x; y in x; x < y; x >= y; x > 1; x < 'e'; bool(x); not y
x + 1; x * 2; 5 - x; x / 2; -x; x + y; x - y; x | y; x & y; x + 's'; x + [3]; x + (3,); ~x
int(x); float(x); str(x); repr(x); f'{x}'; f'{x:>9}'; f'{y}'; '%s' % (x,); len(x); len(y)
[*x]; [*y]; unpacked(x); sorted([x, y]); sorted(x); max(x, y); sum(x); len({x, y, x}); x[0]; x[-1:]
x['a']; x['z']; x[2]; {2: 1, 'done': 2}.get(x); {x: 1}.get(y); {x: 1}.get(x); dict(x); x.a; x.b
x.name; x.value; y.name; x.year; x.maxlen; getattr(x, 'q', 7); vars(x)['a']
isinstance(x, str); isinstance(x, int); isinstance(x, list); isinstance(x, set); matched(x)
isinstance(x, dict); isinstance(x, Decimal); copy.copy(x) == x; copy.deepcopy(x); x == VALUE
x != OTHER; x in {VALUE}; {VALUE: 1}.get(x); x > OTHER; VALUE == x; OTHER <= x; matched_value(x)
(x['z'], len(x), 'z' in x, [*x]); x.__class__ in (list, dict, set)
"""
OF_ENUMS = """
x == E.DONE; x == E.OPEN; x != E.LATE; E.DONE == x; x in (E.DONE, E.LATE); x in {E.DONE}; E(x)
x < E.LATE; x > E.OPEN; {E.OPEN: 1, E.DONE: 2}.get(x); isinstance(x, E); E[x.name].name; x & E.DONE
E.DONE in y; x in E.DONE | E.LATE; E.DONE in x; x[E.DONE]; x == {E.DONE}; y == E.OPEN | E.DONE
"""
OF_ITEMS = "x == E.DONE", "x == E.OPEN", "x in {E.DONE}", "x > E.OPEN", "x == 2", "x == 'done'"
"""For `row["x"]`, which may give the stored value of a member as long as that equals the member."""
OF_RECORDS = "isinstance(x, R); R(a=2, b='done') in x; x[R(a=2, b='done')]; x == R(a=1, b='')"
CLASS_TESTS = "type(x).__name__; type(x) is list; type(x) is type(y); type(x) is type(VALUE)"
IDENTITY = "x is E.DONE; x is not E.OPEN; x is y; y is E.OPEN"
KEPT = "x == Kept.DONE; x == Kept.OPEN; x in {Kept.DONE}; x > Kept.OPEN"
HELPERS = """
def unpacked(x):
    one, other = x
    return one, other
def matched(x):
    match x:
        case 2 | "done": return "literal"
        case [one, other]: return "sequence", one, other
        case {"a": one}: return "mapping", one
        case str(): return "str"
class_of = type
def fresh(x):
    if not issubclass(class_of(x), defaultdict): return x
    return class_of(x)(x.default_factory, x)
def results(functions, x, y):
    found = []
    for each in functions:
        try: found.append(("value", repr(each(fresh(x), y))))
        except Exception as error: found.append(("error", repr(error)))
    SEEN.append(found)
"""


class Program(NamedTuple):
    """A value of the type `old` is stored in a place. Then its type or the classes are edited."""

    old: str
    new: str
    edit: str = ""
    place: str = "dataclass"
    wrapper: str = "{}"

    @property
    def is_unchanged(self):
        return self.old == self.new and _edited(self.edit, self.old) == _edited("", self.old)

    def groups(self):
        """Return the expressions, in groups. What a migration names changes what it gets."""
        if self.place == "item":
            return [[it.replace("E.", f"{self.old}.") for it in OF_ITEMS]]
        enums = [it for it in ENUMS if it in self.old]
        records = [it for it in RECORDS if it in self.old]
        named = OF_ENUMS * bool(enums) + OF_RECORDS * bool(records)
        groups = [PLAIN + named, CLASS_TESTS, *[IDENTITY, KEPT] * bool(enums)]
        value, other = (f"({each})" for each in TYPES[self.old])
        words = {"VALUE": value, "OTHER": other, "E": "".join(enums), "R": "".join(records[:1])}
        texts = (re.sub(r"\b(VALUE|OTHER|E|R)\b", lambda it: words[it[0]], it) for it in groups)
        found = [[it.strip() for it in re.split("[;\n]", each) if it.strip()] for each in texts]
        # Without the names of classes, fewer expressions on a changed class are refused.
        unnamed = [it for it in found[0] if not any(each in it for each in (*enums, *records))]
        return found + [[it for it in unnamed if "matched_value" not in it]] * bool(named)

    def source(self, groups, is_new):
        """Return a release. The first has a command that evaluates the same as the migration."""
        hint = self.wrapper.format(self.new if is_new else self.old)
        name = next((it for it in ENUMS if it in self.old), "Status")
        kept = _edited("", name).replace(name, "Kept") if is_new else f"Kept = {name}\n"
        lambdas = ("".join(f"lambda x, y: {it}, " for it in each) for each in groups)
        functions = "".join(f"GROUP_{at} = [{each}]\n" for at, each in enumerate(lambdas))
        match = f"def matched_value(x):\n    match x:\n        case {name}.DONE: return 1\n"
        fields = {
            "row": "rows: Table[int, HINT]",
            "field": "x: Optional[HINT] = None\n    y: Optional[HINT] = None",
            "key": "rows: Table[tuple[int, HINT], int]",
            "timer": "@command\n    def ring(self, x: HINT, y: HINT) -> None: ...",
        }.get(self.place, "rows: Table[int, Row]")
        classes = (
            "import ipaddress, pathlib\n"
            + _edited(self.edit * is_new, f"{self.old} {self.new} {name}")
            + kept
            + HELPERS
            + match
            + functions
        )
        row = PLACES["dataclass" if self.place == "item" else self.place]
        return f"{classes}{row}class App(Durable):\n    {fields}\n".replace("HINT", hint)

    def fill(self):
        """Return the statement that stores both values."""
        x, y = map(WRAPPERS[self.wrapper][0].format, TYPES[self.old])
        return {
            "row": f"self.rows.update(enumerate([{x}, {y}]))",
            "field": f"self.x, self.y = {x}, {y}",
            "key": f"self.rows.update(dict.fromkeys(enumerate([{x}, {y}]), 0))",
            "timer": f"self.start_timer('t', 9, self.ring, {x}, {y})",
        }.get(self.place, f"self.rows[1] = Row(x={x}, y={y})")

    def evaluation(self, group, is_new):
        """Return the statement that evaluates a group of expressions."""
        get = WRAPPERS[self.wrapper][1].format
        call = f"results(GROUP_{group}, {get('x')}, {get('y')})"
        if self.place == "timer" and is_new:
            function = f"lambda it: (lambda x, y: {call})(**it) or {{}}"
            return f"convert_timers(self.ring, {function})"
        rows = "self.former('rows')" if is_new else "self.rows.items()"
        fields = "[it for at in 'xy' for _, it in self.former(at)]" if is_new else "self.x, self.y"
        items = f"[it[at] for _, it in {rows} for at in 'xy']"
        values = {
            "row": f"[it for _, it in {rows}]",
            "field": fields,
            "key": f"[it for (_, it), _ in {rows}]",
            "timer": ", ".join(map(WRAPPERS[self.wrapper][0].format, TYPES[self.old])),
            "TypedDict": items,
            **({"item": items} if is_new else {}),
        }.get(self.place, f"[getattr(it, at) for _, it in {rows} for at in 'xy']")
        return f"x, y = {values}; {call}"


def _edited(edit, hint):
    """Return the source of the classes in an annotation, after an edit."""
    source = CLASSES
    for pattern, replacement in EDITS.get(edit, ()):
        source = re.sub(pattern, replacement, source)
    blocks = re.finditer(r"(@.*\n)?class (\w+).*\n(    .*\n)+", source)
    return "".join(it[0] for it in blocks if it[2] in hint)
