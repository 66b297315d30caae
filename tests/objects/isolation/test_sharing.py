"""Which queries can change nothing outside the fields."""

import linecache
import textwrap

import pytest

from raft.objects import query
from raft.objects.durable.serving.served import Served
from raft.objects.durable.sharing.queries import Searches
from raft.objects.durable.state.store import Store
from raft.objects.durable.timers.timer_claims import HiddenFields
from tests.objects.durable.releases import module_of

pytestmark = pytest.mark.slow

SOURCE = """
import attrs, contextlib, csv, enum, functools, heapq, io, json, logging, math, operator, os, random
import re, statistics, threading, types, typing, pydantic
from functools import cache, lru_cache
log = logging.getLogger("shop")
CACHE, RATES, COLUMNS = {}, {"a": 1}, ["a", "b"]
PLANS = {"free": {"seats": 1, "tags": ["x"]}}
GROUPS, OUT, IDS, LOCAL = defaultdict(list), io.StringIO(), itertools.count(), threading.local()
WORD, WORDS = re.compile(r"(\\w+)-\\d+"), re.compile(r"(\\w+\\s?)+")
SPACE, LATE, PAIR = types.SimpleNamespace(rate=2, seen=[]), None, (1, [])

class Kind(enum.Enum):
    NEW = "new"
    def label(self): return self.value.title()

class Mark(enum.Enum):
    NEW = 1
    def note(self): self.noted = True

@dataclass
class Settings:
    rate: Decimal = Decimal(2)
    regions: list = dataclasses.field(default_factory=lambda: ["north"])
    def taxed(self, cents): return cents * self.rate

class Options(pydantic.BaseModel):
    limit: int = 5
    _memo: dict = pydantic.PrivateAttr(default_factory=dict)

class Band(typing.NamedTuple):
    low: int
    names: list

SETTINGS, OPTIONS, BANDS = Settings(), Options(), [Band(1, [])]

@dataclass
class Order:
    cents: int
    kind: Kind
    @property
    def euros(self): return self.cents / 100

@dataclass
class Noisy:
    seen: typing.ClassVar[list] = []
    count: typing.ClassVar[int] = 0
    def remember(self): CACHE[1] = self
    def counted(self): type(self).count += 1

@dataclass
class Hooked:
    def __post_init__(self): CACHE[1] = 1

@attrs.define
class Line:
    total: int = 0
    parts: list = attrs.Factory(list)
    def add(self, cents): self.total += cents

@dataclass
class Missing(Refusal):
    key: int

class Single(type):
    made = {}
    def __call__(cls): return cls.made.setdefault(cls, [])

class Registry(metaclass=Single): ...

class Helper:
    def __init__(self, table): self.table, self.__memo = table, {}
    def total(self): return sum(it.cents for it in self.table.values())
    def memo(self): self.__memo[1] = 1
    def lazy(self): self.made = 1
    def update(self, into): into[1] = 1
    @cached_property
    def size(self): return len(self.table)

class Derived(Helper):
    def memo(self): super().memo()

@cache
def doubled(key): return COLUMNS + COLUMNS
@cache
def fee(cents: int) -> int: return round(cents * RATES["a"] / 100)
@lru_cache(8)
def slug(name: str) -> str: return "-".join(name.split())
@cache
def prices(shop): return {}
@cache
def settings(): return Settings()
@cache
def count_of(app): return len(app.orders)
settings()
def convert(cents, rates): return cents * rates["a"]
def fill(into): into[1] = 1
def memoized(key, memo={}): return memo.setdefault(key, 1)
def counter():
    count = 0
    def following():
        nonlocal count
        count += 1
    return following
following = counter()
def logged(function):
    @functools.wraps(function)
    def wrapper(*args, **named):
        log.info(function.__name__)
        return function(*args, **named)
    return wrapper
@contextlib.contextmanager
def tenant():
    SPACE.tenant = 1
    yield
import pathlib
HEAP = []
EXPORT, CURRENT, TABLE, LANGUAGE = pathlib.Path("out"), Settings(), {"a": 1}, "en"
def options(): return [OPTIONS][0]
def plan_of(name, *, plans=None): return (plans or PLANS)[name]
@cache
def first_of(table): return table[1]
@cache
def pairs(key: int) -> tuple: return ({},)
class Repository(typing.Generic[typing.AnyStr]):
    known = {}
Texts = Repository[str]
@dataclass
class Numbered:
    id: int = dataclasses.field(default_factory=IDS.__next__)
@tenant()
def as_tenant(): ...
FORMATS = {"a": lambda row: str(row)}

class App(Durable):
    orders: Table[int, Order]
    noisy: Table[int, Noisy]
    hooked: Table[int, Hooked]
    LIMITS = {"a": 1}
    def __init__(self):
        self.helper, self._cache = Derived(self.orders), {}
        self.cached_total = lru_cache(8)(self.helper.total)
    def priced(self, rates): return rates["a"]
    def filled(self, into): into[1] = 1
    @query
    def what_if(self) -> None:
        global LANGUAGE
        heapq.heappush(HEAP, 1)
        LANGUAGE = CURRENT.rate = TABLE["a"] = 2
    @cached_property
    def everything(self): return list(self.orders)
    @logged
    def wrapped(self): return len(self.orders)
    @logged
    def wrapped_fill(self): self._cache[1] = 1
    @cache
    def remembered(self) -> int: return len(self.orders)
    @query
    def report(self, name: str) -> Any:
"""


def search(body, change=lambda module: None):
    module = module_of(SOURCE + textwrap.indent(body, " " * 8), keeps_source=True)
    change(module)
    served = Served(module.App(), HiddenFields, Store())
    served.serve(None)
    return module, Searches(served).of(served.plan.operations["report"])


@pytest.mark.parametrize(
    "body",
    [
        "return sum(it.euros * RATES[name] for it in self.orders.values() if name in COLUMNS)",
        "plan = PLANS.get(name) or PLANS['free']; return plan['seats'], list(plan['tags'])",
        "return {at: len(plan['tags']) for at, plan in PLANS.items()}, {**RATES}, [*COLUMNS]",
        "return [it.label() for it in Kind], Kind.NEW.value, Kind(name).name, self.LIMITS[name]",
        "log.info('x'); logging.getLogger(name).debug('y'); print(os.environ.get(name))",
        "return SETTINGS.taxed(OPTIONS.limit), name in SETTINGS.regions, SPACE.rate",
        "return settings().rate, [it.low for it in BANDS], self.context.date, date.today()",
        "return self.helper.total(), self.everything, self.wrapped(), self.report(name)",
        "return fee(1), [*map(slug, name)], convert(1, RATES), FORMATS[name](1)",
        "lines = defaultdict(Line); lines[1].add(SETTINGS.rate); lines[2].parts.append(1)",
        "for it in self.orders.values(): it.cents = 0\nreturn Options(limit=1).model_dump()",
        "csv.DictWriter(out := io.StringIO(), fieldnames=COLUMNS); return json.dumps(PLANS)",
        "return sorted(self.orders.values(), key=lambda it: getattr(it, name))",
        "return heapq.nlargest(3, self.orders, operator.attrgetter('cents')), math.fsum([])",
        "return WORD.match(name), re.sub(r'\\s+', '', name, flags=re.I), statistics.mean([1])",
        "from collections import Counter as C; import json as j; return C(j.loads(name))",
        "with contextlib.suppress(KeyError): raise Missing(type(self).LIMITS['a'])",
        "return self.priced(RATES), copy.deepcopy(PLANS)[name].clear(), list[int]()",
        "log.info('%s', COLUMNS); rows = [COLUMNS]; rows.append([]); return {'rows': rows}",
        "return plan_of(name, plans=PLANS)['seats'], re.search(re.escape(name), 'text')",
        "return [it['seats'] for _, (_, it) in enumerate(sorted(PLANS.items()))]",
        "return self.hooked[1]",
        "return dict.fromkeys(COLUMNS, 0), ','.join(COLUMNS), sorted(name, key=str.lower)",
    ],
)
def test_an_ordinary_report_may_move(body):
    assert search(body)[1].obstacle == ""


@pytest.mark.parametrize(
    ("body", "named"),
    [
        ("CACHE[name] = 1", "CACHE"),
        ("own = CACHE; own |= {1: 1}", "CACHE"),
        ("fill(CACHE)", "CACHE"),
        ("Helper(1).update(CACHE)", "CACHE"),
        ("[CACHE][0].clear()", "CACHE"),
        ("dict(a=CACHE)['a'].clear()", "CACHE"),
        ("dict.fromkeys('a', CACHE)['a'].clear()", "CACHE"),
        ("max(COLUMNS, [], key=len).clear()", "COLUMNS"),
        ("dict.update(CACHE, a=1)", "CACHE"),
        ("heapq.heappush(COLUMNS, name)", "COLUMNS"),
        ("dict(PLANS)['free']['seats'] = 2", "PLANS"),
        ("for _, plan in PLANS.items(): plan['tags'].append(1)", "PLANS"),
        ("PAIR[1].append(1)", "PAIR"),
        ("BANDS[0].names.append(1)", "names"),
        ("return GROUPS[name]", "GROUPS"),
        ("OUT.write(name)", "OUT"),
        ("return next(IDS)", "IDS"),
        ("return LOCAL.rate", "LOCAL"),
        ("global LATE; LATE = 1", "LATE"),
        ("random.seed(1)", "random.seed"),
        ("os.environ['TZ'] = name", "environ"),
        ("with tenant(): pass", "SPACE.tenant"),
        ("[SETTINGS][0].extra = 1", "SETTINGS"),
        ("copy.copy(SETTINGS).regions.append(1)", "regions"),
        ("setattr(SPACE, name, 1)", "SPACE"),
        ("getattr(SPACE, name).append(1)", "SPACE.seen"),
        ("settings().regions.clear()", "regions"),
        ("OPTIONS._memo[1] = 1", "_memo"),
        ("self._cache[1] = 1", "self._cache"),
        ("self.__dict__['x'] = 1", "self"),
        ("self.wrapped_fill()", "_cache"),
        ("self.helper.memo()", "memo"),
        ("self.helper.lazy()", "made"),
        ("return self.helper.size", "size"),
        ("return self.remembered()", "remembered"),
        ("return count_of(self)", "count_of"),
        ("prices(name)[1] = 1", "prices"),
        ("memoized(name)", "the default of memo"),
        ("following()", "count"),
        ("fill.calls = 1", "fill.calls"),
        ("Registry().append(1)", "made"),
        ("self.noisy[1].remember()", "CACHE"),
        ("self.noisy[1].seen.append(1)", "Noisy.seen"),
        ("self.noisy[1].counted()", "count"),
        ("Mark(1).note()", "noted"),
        ("return Hooked()", "CACHE"),
        ("self.filled(CACHE)", "CACHE"),
        ("return self.cached_total()", "cached_total"),
        ("return first_of(self.orders)", "first_of"),
        ("return pairs(1)", "pairs"),
        ("return CURRENT.rate", "another method"),
        ("return TABLE[name]", "another method"),
        ("return LANGUAGE", "another method"),
        ("EXPORT.write_text(name)", "EXPORT"),
        ("return Helper.__subclasses__()", "__subclasses__"),
        ("fill.__dict__.setdefault(name, 1)", "fill"),
        ("options()._memo[1] = 1", "_memo"),
        ("Texts().known[1] = 1", "known"),
        ("return Numbered()", "Numbered"),
        ("as_tenant()", "as_tenant"),
        ("[Noisy][0].count = 1", "Noisy"),
        ("plan_of(name).clear()", "PLANS"),
        ("for it in map(plan_of, name): it.clear()", "PLANS"),
        ("rows = [COLUMNS]; rows.pop().clear()", "COLUMNS"),
        ("rows = [COLUMNS]; rows[0] += [1]", "COLUMNS"),
        ("first, _ = CACHE, 1; first.clear()", "CACHE"),
        ("def inner(): return CACHE\ninner().clear()", "CACHE"),
        ("doubled(1).append(1)", "doubled"),
        ("return len(HEAP)", "another method"),
        ("return eval(name)", "eval"),
        ("return open(name)", "open"),
        ("return os.system(name)", "system"),
        ("import absent_module", "absent_module"),
        ("return WORDS.match(name)", "backtrack"),
        ("return re.search(name, 'text')", "backtrack"),
    ],
)
def test_a_query_that_might_change_something_stays(body, named):
    assert named in search(body)[1].obstacle


@pytest.mark.parametrize(
    ("change", "named"),
    [
        ("CACHE[1] = 1", ""),
        ("LATE = []", "LATE"),
        ("PLANS['free']['seats'] = 2", "PLANS"),
        ("SETTINGS.rate = 3", "SETTINGS.rate"),
        ("settings.cache_clear()", "settings"),
    ],
)
def test_the_result_holds_until_a_variable_that_it_rests_on_changes(change, named):
    module, sharing = search("return LATE, PLANS[name]['seats'], SETTINGS.rate, settings().rate")
    exec(change, vars(module))
    assert (sharing.obstacle, sharing.changed_variable()) == ("", named)


def test_a_file_that_was_replaced_since_its_import_is_not_trusted():
    def replace(module):
        lines = linecache.cache[module.__name__][2]
        lines[:] = [each.replace("CACHE[name] = 7", "pass") for each in lines]

    assert "has changed" in search("CACHE[name] = 7", replace)[1].obstacle


def test_a_query_stays_if_the_other_methods_are_too_large_to_examine(monkeypatch):
    monkeypatch.setattr("raft.objects.durable.sharing.search.MOST_STEPS", 10)
    assert search("return 1")[1].obstacle == ""
    assert "which is too large to examine" in search("return LANGUAGE")[1].obstacle


def test_the_keyword_is_true_or_false():
    with pytest.raises(TypeError, match="thread=True"):
        query(thread="no")
