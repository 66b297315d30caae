"""Drawn releases of a class with indexes, and a model of it that has plain dicts and scans."""

from itertools import product

from attrs import Factory, define, evolve, frozen

from tests.objects.durable.test_keys import IN_ORDER

NAIVE = ["datetime(2020, 1, 1)", "datetime(2030, 1, 2, 2, 15)", "datetime(2090, 1, 1)"]
AWARE = [f"{each[:-1]}, tzinfo={zone})" for each in NAIVE for zone in ("UTC", "timezone(HOUR)")]
TIMES = ["time(1)", "time(12)", "time.max"]
AWARE_TIMES = ["time(3, tzinfo=UTC)", "time(3, 30, tzinfo=timezone(HOUR))"]
FURTHER_BOUNDS = {"int": ["0.5", "-inf", "2**70"], "Decimal": ["1.25", "3"]}
ORDERED = "str", "bytes", "int", "bool", "float", "Decimal", "UUID", "date", "timedelta"
STYLES = "@dataclass\nclass Row:", "@frozen\nclass Row:", "class Row(Struct):"
FACTORIES = "dataclasses.field(default_factory=", "Factory(", "msgspec.field(default_factory="


@frozen
class Type:
    """An annotation, with the source of the values that are stored and of those in look-ups."""

    hint: str
    values: list[str]
    bounds: list[str]

    @classmethod
    def draw(cls, rng, depth=0):
        if rng.random() < 0.4 - 0.2 * depth:
            first, second = cls.draw(rng, depth + 1), cls.draw(rng, depth + 1)
            values = [f"({a}, {b})" for a, b in product(first.values[:3], second.values)]
            bounds = [f"({a}, {b})" for a, b in product(first.bounds, second.bounds)]
            prefixes = [f"({each},)" for each in first.bounds]
            return cls(f"tuple[{first.hint}, {second.hint}]", values, values + bounds + prefixes)
        if (drawn := rng.random()) < 0.4:
            bounds = [*NAIVE, *AWARE, "datetime.min", "datetime.max"]
            return cls("datetime", rng.choice([NAIVE, AWARE]), bounds)
        if drawn < 0.5:
            return cls("time", rng.choice([TIMES, AWARE_TIMES]), TIMES + AWARE_TIMES)
        hint = rng.choice(ORDERED)
        values = [f"([{IN_ORDER[hint]}] * 6)[{at}]" for at in rng.sample(range(12), 8)]
        return cls(hint, values, values + FURTHER_BOUNDS.get(hint, []))


@frozen
class Program:
    """One release. It has the field `plan` if that default is not 0."""

    key: Type
    value: Type
    style: int = 0
    plan: int = 0
    has_factory: bool = False
    kinds: int = 1
    modulus: int = 2
    new_tables: int = 0
    is_wide: bool = False
    table: str = "rows"
    code: str = "code"

    def edited(self, rng, may_change_default):
        edits = {
            "style": rng.randrange(len(STYLES)),
            "has_factory": not self.has_factory,
            "kinds": self.kinds + 1,
            "modulus": rng.randint(2, 5),
            "new_tables": self.new_tables + 1,
            "is_wide": True,
            "table": "records",
            "code": "number",
        }
        drawn = {at: it for at, it in edits.items() if rng.random() < 0.5}
        return evolve(self, plan=self.plan + (may_change_default and rng.random() < 0.85), **drawn)

    def source(self):
        names = {self.table: "rows", f"Row.{self.code}": "code"}
        renamed = {at: it for at, it in names.items() if not at.endswith(it)}
        default = f"{FACTORIES[self.style]}lambda: {self.plan})" if self.has_factory else self.plan
        rest = f"{self.key.hint}, Row]({self.table!r}, lambda key, it:"
        lines = [
            "import msgspec",
            f"Kind = enum.Enum('Kind', {[f'K{n}' for n in range(self.kinds)]}, start=0)",
            f"def groups(code): return [code % {self.modulus}, 1]",
            STYLES[self.style],
            f"    {self.code}: int",
            f"    value: {self.value.hint}",
            "    kind: Kind",
            "    size: int" + " | Decimal" * self.is_wide,
            f"    plan: int = {default}" * bool(self.plan),
            f"class App(Durable, renamed={renamed}):",
            f"    {self.table}: Table[{self.key.hint}, Row]",
            f"    by_code = Index[int, {rest} it.{self.code}, unique=True)",
            f"    by_group = Index[int, {rest} groups(it.{self.code}))",
            f"    by_value = Index[{self.value.hint}, {rest} it.value)",
            f"    by_kind = Index[int, {rest} it.kind.value)",
            f"    by_size = Index[int, {rest} it.size or None)",
            f"    by_plan = Index[int, {rest} it.plan)" * bool(self.plan),
        ]
        for n in range(self.new_tables):
            lines.append(f"    new{n}: Table[int, int] = Table({{1: {n}}})")
            lines.append(f"    by_new{n} = Index[int, int, int]('new{n}', lambda _, it: it)")
        return "\n".join(lines)

    def can_read(self, row):
        return row["kind"] < self.kinds and (self.is_wide or type(row["size"]) is int)


@define
class Model:
    """The rows as dicts, and the default of `plan` in the first release with it that has led."""

    rows: dict = Factory(dict)
    first_plan: int = 0

    def scan(self, program, subject):
        """Return the sorted pairs of value and key that the table or one of its indexes has."""
        found = set()
        for key, row in self.rows.items():
            values = {
                "key": [key],
                "group": [row["code"] % program.modulus, 1],
                "size": [row["size"]] if row["size"] else [],
                "plan": [row.get("plan") or self.first_plan or program.plan],
            }
            found |= {(each, key) for each in values.get(subject, [row.get(subject)])}
        return sorted(found)
