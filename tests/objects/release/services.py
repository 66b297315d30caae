"""Random services with input models, constraints and jobs, and the edits that a team makes.

Unlike the classes of `programs.py`, their commands build rows from other types, and their clusters
have run further releases.
"""

import copy
import sys
from dataclasses import dataclass, field
from itertools import count

from tests.objects.loading import IMPORTS, new_module

STYLES = {
    "model": (
        "class {}({}):",
        "pydantic.BaseModel",
        "str = pydantic.Field('', max_length={})",
    ),
    "struct": (
        "class {}({}, kw_only=True):",
        "msgspec.Struct",
        "Annotated[str, msgspec.Meta(max_length={})] = ''",
    ),
    "attrs": (
        "@define(kw_only=True)\nclass {}({}):",
        "object",
        "str = field(default='', validator=attrs.validators.max_len({}))",
    ),
}
ENTRIES = "row", "input", "arguments"
"""What `save` takes: the stored class, a base of it, or each field as an argument."""
SOURCE = """
import attrs, dataclasses, msgspec, pydantic
from raft.blocking import BlockingItem
from raft.worker import Worker

State = enum.StrEnum("State", {members})
{classes}
@dataclasses.dataclass(kw_only=True)
class Mail:
    to: str
    headers: dict[str, int] = dataclasses.field(default_factory=lambda: dict(z=1, a=2))
{job_fields}
class App(Durable):
    tags: Table[int, Tag]
    states: Table[int, State]

    @command
    def save(self, key: int, {parameters}) -> None:
        self.tags[key] = {row}

    @query
    def find(self, key: int) -> Tag:
        return self.tags[key]

    @command
    def notify(self, delay: int) -> None:
        self.states[delay] = State.open
        self.enqueue("mail", Mail(to="ada", {job_values}), delay=delay)
{methods}
worker = Worker()

@worker.handler("mail")
def send(job: BlockingItem[Mail]) -> None: ...
"""


_numbers = count()
KEPT_MODULES = 16
"""Each job type looks through the modules of all loaded classes, which is slow with thousands."""


def _load(source):
    """Give it a package of its own, or a node would find the job's class of another release."""
    number = next(_numbers)
    sys.modules.pop(f"generated_service_{number - KEPT_MODULES}", None)
    module = sys.modules[name] = new_module(name := f"generated_service_{number}")
    exec(compile(IMPORTS + source, name, "exec", dont_inherit=True), vars(module))
    return module


@dataclass
class Service:
    """`fields` has the `max_length` of each, or None, and `job_fields` whether each is required."""

    style: str
    entry: str
    fields: dict = field(default_factory=lambda: {"title": 8, "colour": None})
    line_fields: list = field(default_factory=lambda: ["note"])
    job_fields: dict = field(default_factory=dict)
    members: list = field(default_factory=lambda: ["open"])
    methods: list = field(default_factory=lambda: ["unused"])

    def _class(self, name, lines, base=""):
        head, root, _ = STYLES[self.style]
        return "\n    ".join([head.format(name, base or root), *lines]) + "\n"

    def load(self):
        own = [
            f"{name}: {STYLES[self.style][2].format(limit) if limit else 'str = str()'}"
            for name, limit in self.fields.items()
        ]
        classes = (
            self._class("Line", ["text: str", *(f"{it}: str = ''" for it in self.line_fields)]),
            self._class("TagIn", ["lines: list[Line]", *own]),
            self._class("Tag", ["id: int = 0"], "TagIn"),
        )
        names = ["lines", *self.fields]
        parameters, row = {
            "row": ("it: Tag", "it"),
            "input": ("it: TagIn", f"Tag({', '.join(f'{at}=it.{at}' for at in names)})"),
            "arguments": (
                ", ".join(["lines: list[Line]", *(f"{at}: str = ''" for at in self.fields)]),
                f"Tag({', '.join(f'{at}={at}' for at in names)})",
            ),
        }[self.entry]
        jobs = self.job_fields.items()
        module = _load(
            SOURCE.format(
                members=self.members,
                classes="".join(classes),
                job_fields="".join(f"    {at}: int{'' if it else ' = 0'}\n" for at, it in jobs),
                job_values=", ".join(f"{at}=1" for at in self.job_fields),
                parameters=parameters,
                row=row,
                methods="".join(f"    @query\n    def {it}(self): ...\n" for it in self.methods),
            )
        )
        module.service = self
        return module


class Editor:
    """Each edit raises IndexError if it has no subject."""

    def __init__(self, rng):
        self.rng, self._names = rng, (f"n{each}" for each in count())

    def edit(self, service, *names):
        service = copy.deepcopy(service)
        for name in names:
            getattr(self, name)(service)
        return service

    def _limited(self, service):
        return self.rng.choice([at for at, it in service.fields.items() if it])

    def add_field(self, service):
        service.fields[next(self._names)] = self.rng.choice([None, 8])

    def delete_field(self, service):
        del service.fields[self.rng.choice([*service.fields])]

    def add_nested_field(self, service):
        service.line_fields.append(next(self._names))

    def delete_nested_field(self, service):
        service.line_fields.pop()

    def add_method(self, service):
        service.methods.append(next(self._names))

    def delete_method(self, service):
        service.methods.pop(0)

    def raise_limit(self, service):
        service.fields[self._limited(service)] += 4

    def lower_limit(self, service):
        service.fields[self._limited(service)] -= 1

    def add_limit(self, service):
        service.fields[self.rng.choice([at for at, it in service.fields.items() if not it])] = 8

    def remove_limit(self, service):
        service.fields[self._limited(service)] = None

    def add_job_field(self, service):
        service.job_fields[next(self._names)] = False

    def require_job_field(self, service):
        service.job_fields[self.rng.choice([*service.job_fields])] = True

    def add_member(self, service):
        service.members.append(next(self._names))


EDITS = [name for name in vars(Editor) if name[0] != "_" and name != "edit"]


class Callers:
    """Each checks the values that any has stored, edits those rows, and stores a new one.

    They do all that the report does not forbid by name. So a missing condition fails a call.
    """

    def __init__(self, old, new, report):
        self.old, self.new = old.service, new.service
        self.conditions, self.plan = report.conditions, report.plan
        self.rows = []

    def _is_named(self, name, start, texts):
        return any(start in each and name in each.partition(start)[2] for each in texts)

    def _value(self, service, name, is_free):
        """Return the longest value that this caller may store."""
        if any(name in each and "has its default" in each for each in self.conditions):
            return ""
        limits = [service.fields[name]]
        if not is_free and self._is_named(name, "Only then", self.plan):
            limits.append(self.old.fields.get(name, 0))
        if self._is_named(name, "In stored rows", self.conditions):
            limits.append(self.new.fields[name])
        return "x" * min([each for each in limits if each is not None], default=20)

    def __call__(self, module, proxy, is_free):
        service = module.service
        for key, values in [*enumerate(self.rows)][-3:]:
            row = proxy.find(key)
            for name in values.keys() & service.fields.keys():
                if not self._is_named(name, "A call without", self.conditions):
                    assert getattr(row, name) == values[name], f"{name} is lost"
            given = {name: getattr(row, name) for name in service.fields}
            self._save(module, proxy, key, given, is_free)
        self.rows.append({name: self._value(service, name, is_free) for name in service.fields})
        self._save(module, proxy, len(self.rows) - 1, self.rows[-1], is_free)
        proxy.notify(0)
        for name in service.methods:
            getattr(proxy, name)()

    def _save(self, module, proxy, key, values, is_free):
        notes = {
            name: "x"
            for name in module.service.line_fields
            if is_free or not self._is_named(name, "Only then", self.plan)
        }
        given = values | {"lines": [module.Line(text=f"after {len(self.rows)} rows", **notes)]}
        if (entry := module.service.entry) == "arguments":
            proxy.save(key, **given)
        else:
            proxy.save(key, (module.Tag if entry == "row" else module.TagIn)(**given))
