"""Small migrations of one table, as source code, and their results on a real state machine.

A program is a world and some steps. The table has the rows 1, 2 and 3, and a row of `links` refers
to row 3. A record has `name`, `amount`, `note`, and a `pin` that the usual steps never name.
"""

import json
import re
import textwrap
from functools import lru_cache
from typing import NamedTuple

from raft.internal_interfaces import SwitchFailed
from tests.objects.durable.releases import Release, with_keywords

FIELDS = "    name: TEXT\n    amount: AMOUNT\n    note: str\n"
DEFAULTS = FIELDS + "    pin: str = ''\n    LEGACY = ''\n"
OPTIONAL = f"class Row(TypedDict, total=False):\n{FIELDS}    pin: str\n    LEGACY\n"
ROWS = {
    "dataclass": f"@dataclass\nclass Row:\n{DEFAULTS}",
    "attrs": f"@define\nclass Row:\n{DEFAULTS}",
    "pydantic": f"class Row(pydantic.BaseModel):\n{DEFAULTS}",
    "Struct": f"class Row(Struct):\n{DEFAULTS}",
    "NamedTuple": f"class Row(NamedTuple):\n{DEFAULTS}",
    "salted": f"@dataclass\nclass Row:\n{DEFAULTS}    def __post_init__(self): self.pin += '#'\n",
    "aliased": f"class Row(pydantic.BaseModel):\n{DEFAULTS}".replace(
        "pin: str = ''", "pin: str = pydantic.Field('', alias='PIN')"
    ),
    "dataclass in list": f"@dataclass\nclass Row:\n{DEFAULTS}",
    "TypedDict": f"class Row(TypedDict):\n{FIELDS}    pin: str\n",
    "TypedDict with NotRequired": f"class Row(TypedDict):\n{FIELDS}    pin: NotRequired[str]\n",
    "TypedDict optional": OPTIONAL,
    "TypedDict optional or None": OPTIONAL,
    "TypedDict optional in list": OPTIONAL,
    "dict": "Row = dict[str, TEXT | AMOUNT]\n",
    "number": "Row = AMOUNT\n",
}
KEYS = {
    "int": ("n", "key"),
    "str": ("f'k{n:02}'", "int(key[1:])"),
    "UUID": ("UUID(int=n)", "key.int"),
    "date": ("date.fromordinal(n + 1)", "key.toordinal() - 1"),
    "tuple[str, int]": ("('a', n)", "key[1]"),
}
"""For each type, how to make the key with the number `n`, and how to get the number of `key`."""
EDITS = "key", "amount", "narrowed", "renamed field", "renamed table", "retired", "reference"
RETYPING = {"key", "amount", "narrowed"}


class World(NamedTuple):
    """The kind of the rows, the type of the former keys, and what the second release edits."""

    row: str
    key: str = "int"
    edits: tuple[str, ...] = ()

    @property
    def has_fields(self):
        return self.row not in ("dict", "number")

    @property
    def has_dicts(self):
        return self.row.startswith(("TypedDict", "dict"))

    def amount(self, number):
        return str(number) if "amount" in self.edits else number

    def fields(self, name, amount, pin):
        """Return the fields of a row that the constructor has made."""
        if self.row == "number":
            return {"amount": amount}
        found = {"name": name, "amount": amount, "note": ""}
        pin += "#" * (self.row == "salted")
        return found | {"pin": pin} if pin or "optional" not in self.row else found

    def first_rows(self):
        return {n: self.fields(f"r{n}", n, f"p{n}" * (n < 3)) for n in (1, 2, 3)}

    def added_row(self):
        return self.fields("new", self.amount(7), "p")


def _listed(world, code):
    return f"[{code}]" if "in list" in world.row else code


def _built(world, code):
    return _listed(world, code if world.has_dicts else f"Row(**{code})")


def _literal(world, fields):
    """Return the code for a row. It names no field, since that would permit a change of it."""
    if world.row == "number":
        return repr(fields["amount"])
    text = json.dumps(fields).replace("#", "")
    text = text.replace('"pin"', '"PIN"') if world.row == "aliased" else text
    return _built(world, f"json.loads({text!r})")


def _source(world, edits):
    key = ("int" if world.key == "str" else "str") if "key" in edits else world.key
    loose = " | None" * ("narrowed" in world.edits and not edits)
    amount = "str" if "amount" in edits else "int" + loose * (world.row == "number")
    row = ROWS[world.row].replace("TEXT", "str" + loose).replace("AMOUNT", amount)
    has_legacy = "retired" in world.edits and not edits
    row = row.replace("LEGACY", "legacy: str") if has_legacy else re.sub(".*LEGACY.*", "", row)
    hint = _listed(world, "Row").replace("[", "list[") + " | None" * ("or None" in world.row)
    reference = ", references='rows'" * ("reference" in world.edits)
    return f"""
import json
{row}
def K(n): return {KEYS[key][0]}
def N(key): return {KEYS[world.key][1]}
def number_of(key): return {KEYS[key][1]}
def kept(row): return {{at: it for at, it in row.items() if at != 'legacy'}}
class Undone(Refusal): ...
class App(Durable):
    rows: Table[{key}, {hint}]
    archive: Table[int, {hint if edits is world.edits else "int"}]
    {"" if "retired" in edits else "imports: Table[int, str]"}
    links: Table[int, int]
    seen: list[int] = []
    everything = Index[int, {key}, {hint}]('rows', lambda key, row: 0)
    by_target = Index[{key}, int, int]('links', lambda _, n: K(n){reference})
    @command
    def undone(self, clears: bool) -> None:
        self.rows.clear() if clears else self.rows.pop(K(2), None)
        raise Undone
"""


@lru_cache(8)
def _first_release(world):
    legacy = (
        {"legacy": "erased"} if "retired" in world.edits and "LEGACY" in ROWS[world.row] else {}
    )
    rows = (f"K({n}): {_literal(world, it | legacy)}" for n, it in world.first_rows().items())
    fill = f"self.rows.update({{{', '.join(rows)}}}); self.imports[30] = 'erased'"
    source = re.sub("    archive.*", "", _source(world, ()))
    return Release(source).do(f"{fill}; self.links[1] = 3")


def _expanded(world, code):
    """Replace the upper-case words in the code of a step."""
    item = "row[0]" if "in list" in world.row else "row"
    amount = "row * 10" if world.row == "number" else f"{item}['amount'] * 10"
    amount = f"str({amount})" if "amount" in world.edits else amount
    typed_amount = amount.replace("['amount']", ".amount")
    whole = f"{{**{f'kept({item})' if 'retired' in world.edits else item}, 'amount': {amount}}}"
    note = item.replace("row", "T[key]") + ("['note']" if world.has_dicts else ".note")
    edits = {
        "number": "T[key] += T[key]",
        "NamedTuple": "T[key] = T[key]._replace(note=T[key].note + 'e')",
    }
    words = {
        "RECIPE": "former = FORMER; T.clear()\nfor key, row in former",
        "FORMER": "self.former('rows')",
        "ADDED": _literal(world, world.added_row()),
        "EDIT": edits.get(world.row, f"{note} += 'e'"),
        "CHANGES": _listed(world, f"{{'amount': {amount}}}"),
        "NOTE": _listed(world, f"{{'note': {item}['name']}}"),
        "WHOLE": amount if world.row == "number" else _built(world, whole),
        "JOINED": _listed(world, f"ITEM | {{'amount': {typed_amount}}}"),
        "FORGETS": _built(world, f"{{'name': ITEM['name'], 'amount': {amount}, 'note': ''}}"),
        "ITEM": item,
        "T": "self.rows",
    }
    for word, text in words.items():
        code = re.sub(rf"\b{word}\b", lambda _, text=text: text, code)
    return code


def second_source(world, migrations):
    """Return the second release. Each of its `migrations` is a list with the code of its steps."""
    source, renamed = _source(world, world.edits), {}
    for version, steps in enumerate(migrations, 2):
        body = textwrap.indent(_expanded(world, "\n".join(steps)), " " * 8)
        source += f"    @migration({version})\n    def to_{version}(self):\n{body}\n"
    if "renamed field" in world.edits and world.has_fields:
        source, renamed["Row.total"] = source.replace("amount", "total"), "amount"
    if "renamed table" in world.edits:
        source, renamed["entries"] = re.sub(r"\brows\b", "entries", source), "rows"
    retired = ["imports", "Row.legacy"] if "retired" in world.edits else []
    return with_keywords(source, version=len(migrations) + 1, renamed=renamed, retired=retired)


def _fields_of(world, row):
    if world.row == "number":
        return {"amount": row}
    (row,) = row if type(row) is list else [row]
    if not world.has_dicts:
        row = {at: getattr(row, at) for at in type(row).__annotations__}
    return {at.replace("total", "amount"): it for at, it in row.items()}


def migrated(world, migrations):
    """Return the rows, the archive and what the steps have seen; or the text of a refusal."""
    release = _first_release(world).then(second_source(world, migrations))
    before = release.state()
    try:
        # As in a follower, only the logged writes reach the state.
        release.migrate()
    except SwitchFailed as error:
        assert release.state() == before
        return str(error)
    assert (b"erased" in release.state()) == ("retired" not in world.edits)
    table = "entries" if "renamed table" in world.edits else "rows"
    rows, archive, seen = release.see(f"dict(self.{table}), dict(self.archive), self.seen")
    rows = {release.module.number_of(key): _fields_of(world, it) for key, it in rows.items()}
    return rows, {key: _fields_of(world, it) for key, it in archive.items()}, seen
