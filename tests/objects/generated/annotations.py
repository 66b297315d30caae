"""Random annotations, each with the source of right, extreme and wrong values."""

from __future__ import annotations

import random
from dataclasses import dataclass, field

SCALARS = {
    "bool": (["True", "False"], ["1", "None"]),
    "int": (["0", "7", "-1", "2**63 - 1", "-2**63"], ["2**64", "1.5", "True", "'1'", "2.0"]),
    "float": (
        ["0.0", "-0.0", "1.5", "0", "3", "1e308", "5e-324", "inf", "-inf", "nan"],
        ["2**53 + 1", "'1.5'", "Decimal('0.1')"],
    ),
    "str": (
        ["''", "'a'", "'é\\0'", "'\\U0001f600'", "'inf'", "'x' * 300"],
        ["'\\ud800'", "b'a'", "Decimal(1)", "UUID(int=1)", "date(2020, 1, 1)"],
    ),
    "bytes": (["b''", "b'\\0\\xff'", "b'a' * 100"], ["bytearray(b'a')", "'YQ=='"]),
    "Decimal": (
        [f"Decimal('{each}')" for each in "0 1.50 1.5 -0 1E+30 NaN -Inf 1E-999".split()],
        ["'x'", "None"],
    ),
    "UUID": (["UUID(int=0)", "UUID(int=2**128 - 1)"], ["str(UUID(int=5))", "bytes(16)"]),
    "datetime": (
        [
            "datetime(2030, 1, 2, 3, 4, 5, 6, UTC)",
            "datetime(2030, 1, 2, 5, 4, 5, 6, timezone(timedelta(hours=2)))",
            "datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN)",
            "datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1)",
            "datetime(2026, 3, 29, 2, 30, tzinfo=BERLIN)",
            "datetime(1880, 1, 1, tzinfo=BERLIN)",
            "datetime.max.replace(tzinfo=UTC)",
            "datetime.min.replace(tzinfo=UTC)",
            "datetime(2030, 1, 2)",
        ],
        ["date(2030, 1, 2)", "'2030-01-02T00:00:00Z'", "datetime.min.replace(tzinfo=BERLIN)"],
    ),
    "date": (["date.min", "date.max", "date(2024, 2, 29)"], ["datetime(2030, 1, 2, 3)"]),
    "time": (
        ["time()", "time.max", "time(3, tzinfo=UTC)", "time(4, 5, tzinfo=timezone(HOUR))"],
        ["time(3, tzinfo=timezone(timedelta(seconds=90)))", "'03:00:00'"],
    ),
    "timedelta": (
        ["timedelta()", "timedelta.max", "timedelta.min", "timedelta(microseconds=-1)"],
        ["5", "'P1D'"],
    ),
    "Literal['a', 'b']": (["'a'", "'b'"], ["'c'"]),
    "Annotated[int, Meta(ge=0)]": (["0", "5"], ["-1"]),
}
HOOKS = {
    "none": "",
    "cached": "    @cached_property\n    def cached(self):\n        return object()\n",
    "checks": "    def {hook}(self):\n        pass\n",
    "repeats": "    def {hook}(self):\n        object.__setattr__(self, 'n', self.n + 1)\n",
    "refuses": "    def {hook}(self):\n        assert self.n > 1\n",
}


@dataclass
class Scalar:
    annotation: str

    def value(self, rng):
        return rng.choice(SCALARS[self.annotation][0])

    def wrong(self, rng):
        return rng.choice(SCALARS[self.annotation][1])


@dataclass
class Enum:
    annotation: str
    base: str
    members: list[str]

    def value(self, rng):
        return f"{self.annotation}.{rng.choice(sorted(self.members))}"

    def wrong(self, rng):
        return rng.choice(["1", "'a'", "99"])

    def source(self):
        members = "".join(f"    {each} = enum.auto()\n" for each in self.members)
        return f"class {self.annotation}(enum.{self.base}):\n{members}"


@dataclass
class Optional:
    item: object

    @property
    def annotation(self):
        return f"Optional[{self.item.annotation}]"

    def value(self, rng):
        return "None" if rng.random() < 0.3 else self.item.value(rng)

    def wrong(self, rng):
        return self.item.wrong(rng)


@dataclass
class Union:
    items: list

    @property
    def annotation(self):
        return f"Union[{', '.join(each.annotation for each in self.items)}]"

    def value(self, rng):
        return rng.choice(self.items).value(rng)

    def wrong(self, rng):
        return rng.choice(self.items).wrong(rng)


@dataclass
class Tuple:
    items: list
    is_open: bool

    @property
    def annotation(self):
        inside = ", ".join(each.annotation for each in self.items)
        return f"tuple[{inside}{', ...' * self.is_open}]"

    def value(self, rng):
        items = self.items * rng.randrange(4) if self.is_open else self.items
        return f"({''.join(f'{each.value(rng)}, ' for each in items)})"

    def wrong(self, rng):
        right = self.value(rng)
        inner = "".join(f"{each.wrong(rng)}, " for each in self.items)
        return rng.choice([f"set({right})", f"list({right})", f"({inner})", "set('abcdefg')"])


@dataclass
class Record:
    """Each record also has the field `n`, on which its hook works."""

    annotation: str
    style: str
    fields: list[tuple[str, object, str | None]]
    hook: str = "none"
    validator: str = ""

    def value(self, rng, name=""):
        given = [
            f"{each}={kind.value(rng)}"
            for each, kind, default in sorted(self.fields, key=lambda one: one[0])
            if default is None or rng.random() < 0.6
        ]
        return f"{name or self.annotation}({', '.join([*given, f'n={rng.randrange(1, 4)}'])})"

    def wrong(self, rng):
        if self.style != "struct" and rng.random() < 0.5:
            return self.value(rng, f"Sub{self.annotation}")
        fields = sorted(self.fields, key=lambda one: one[0])
        given = ", ".join(f"{each}={kind.wrong(rng)}" for each, kind, _ in fields)
        return f"{self.annotation}({given})"

    def source(self):
        head, base = {
            "attrs": ("@frozen(kw_only=True)\n", ""),
            "dict": ("@frozen(kw_only=True, slots=False)\n", ""),
            "dataclass": ("@dataclass(frozen=True, kw_only=True)\n", ""),
            "struct": ("", "(Struct, frozen=True, kw_only=True, dict=True)"),
        }[self.style]
        is_attrs = self.style in ("attrs", "dict")
        lines = "".join(
            f"    {name}: {kind.annotation}{'' if default is None else f' = {default}'}\n"
            for name, kind, default in self.fields
        )
        n = f"field(default=2, validator={self.validator})" if self.validator and is_attrs else "2"
        hook = HOOKS[self.hook].format(hook="__attrs_post_init__" if is_attrs else "__post_init__")
        name = self.annotation
        subclass = f"{head}class Sub{name}({name}):\n    extra: int = 5\n"
        return f"{head}class {name}{base}:\n{lines}    n: int = {n}\n{hook}{subclass}"


@dataclass
class Types:
    """Draws annotations, and collects the classes that they need."""

    rng: random.Random
    classes: list = field(default_factory=list)

    def draw(self, depth=2):
        rng = self.rng
        kind = rng.choice("scalar scalar enum optional union tuple record record".split())
        if kind == "enum":
            return self._enum(rng.choice(["Enum", "IntEnum", "StrEnum"]))
        if kind == "scalar" or not depth:
            return Scalar(rng.choice(list(SCALARS)))
        if kind == "optional":
            return Optional(self.draw(depth - 1))
        if kind == "union":
            return Union([Scalar(each) for each in rng.sample(list(SCALARS)[:-1], 2)])
        if kind == "tuple":
            is_open = rng.random() < 0.5
            return Tuple([self.draw(depth - 1) for _ in range(1 if is_open else 2)], is_open)
        fields = []
        for name in rng.sample("abcd", rng.randrange(1, 4)):
            inner = self.draw(depth - 1)
            fields.append((name, inner, inner.value(rng) if rng.random() < 0.4 else None))
        style = rng.choice(["attrs", "dict", "dataclass", "struct"])
        hook = rng.choice(["none"] * 5 + ["cached", "cached", "checks", "repeats"])
        hook = "checks" if (style, hook) == ("struct", "repeats") else hook
        self.classes.append(Record(f"R{len(self.classes)}", style, fields, hook))
        return self.classes[-1]

    def key(self):
        rng = self.rng
        if (drawn := rng.random()) < 0.25:
            return Tuple([self.key(), self.key()], False)
        if drawn < 0.35:
            return self._enum(rng.choice(["IntEnum", "StrEnum"]))
        return Scalar(rng.choice(list(SCALARS)))

    def _enum(self, base):
        self.classes.append(Enum(f"E{len(self.classes)}", base, ["A", "B", "C"]))
        return self.classes[-1]
