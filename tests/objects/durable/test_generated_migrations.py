"""Each small migration gives the rows that a plain model has, or fails and changes nothing.

The model:

1. A table is a dict, and `self.former` has its rows from before that migration.
2. `convert_rows` makes one row of each former row. Straight after `clear()`, it fills the table
   again. `row | {...}` is that former row with those changes, wherever it is stored.
3. No row is lost by omission. If the type has changed, the migration stores each former row, or
   clears the table. The table must not look empty before the call of `self.former`, or deny a row
   that `convert_rows` brings in.
4. A field that the migration never names keeps its value, whatever a constructor does.
5. No reference is broken at the end, and retired data is gone.
"""

import re
from itertools import product
from random import Random

import pytest

from raft.objects.durable.migrations import migration_unit
from raft.objects.durable.rows import unit
from tests.objects.durable.migration_programs import (
    EDITS,
    KEYS,
    RETYPING,
    ROWS,
    World,
    migrated,
    second_source,
)
from tests.objects.durable.releases import Release, with_keywords
from tests.tiers import ci_and_deep


class MustFail(Exception):
    """The migration cannot succeed."""


class Model:
    """The rows by their numbers. Each is a pair of its fields and the number of its former row.

    Attributes:
        waiting: the former rows of a table whose type has changed, until they are converted.
        sees_waiting: whether the steps find those, as in any other table.
        goes_by_key: whether a row that was collected first counts as the former one under its key.
        strangers: the former keys under which another former row was then stored.
        is_mixed: whether such a row has got the changes of that key, and was not replaced since.
        denied: the waiting rows for which a step has looked.
        is_lossy: whether an earlier migration has left waiting rows behind.
        is_deceived: whether the result depends on such a look.
    """

    def __init__(self, world, sees_waiting, goes_by_key):
        self.world, self.sees_waiting, self.goes_by_key = world, sees_waiting, goes_by_key
        self.archive, self.seen, self.link = {}, [], 3
        self.has_asked = self.is_lossy = self.is_deceived = self.is_mixed = False
        self.begin(world.first_rows())
        self.has_other_keys = "key" in world.edits
        if RETYPING.intersection(world.edits):
            self.rows, self.waiting = {}, self.rows

    def begin(self, former):
        self.former = former
        self.rows, self.waiting = {key: (dict(it), key) for key, it in former.items()}, {}
        self.denied, self.strangers = set(), set()
        self.has_other_keys = self.is_cleared = False

    def next_migration(self):
        if self.has_asked or not self.waiting:
            self.is_lossy |= bool(self.waiting)
            self.begin(self.fields())

    def fields(self):
        return {key: it for key, (it, _) in sorted(self.rows.items())}

    def place_of(self, key):
        """Return the dict in which a step looks for a key."""
        if key not in self.waiting or self.has_other_keys:
            return self.rows
        self.denied.add(key)
        return self.waiting if self.sees_waiting else self.rows

    def scan(self):
        self.denied.update(self.waiting)
        self.is_deceived |= bool(self.waiting) and not self.has_asked
        return [*self.rows.values(), *(self.waiting.values() if self.sees_waiting else ())]

    def store(self, key, fields, origin):
        if not self.has_other_keys:
            self.waiting.pop(key, None)
        self.rows[key] = fields, origin

    def former_key(self, key):
        return key if key in self.former and not self.has_other_keys else None

    def add(self, key):
        self.store(key, self.world.added_row(), self.former_key(key))

    def edit(self, row):
        if self.world.row == "number":
            row[0]["amount"] += row[0]["amount"]
        else:
            row[0]["note"] += "e"

    def edit_all(self):
        for row in self.scan():
            self.seen.append(0)
            self.edit(row)

    def changes(self, row):
        return {"amount": self.world.amount(row["amount"] * 10)}

    def whole(self, row):
        return row | self.changes(row)

    def without_pin(self, row):
        return {at: it for at, it in self.whole(row).items() if at != "pin"}

    def ask(self):
        self.has_asked = True
        return [*self.former]

    def clear(self):
        self.rows, self.waiting, self.denied, self.is_cleared = {}, {}, set(), True
        self.is_mixed = False

    def move_out(self):
        self.archive |= {key: self.whole(self.former[key]) for key in self.ask()}
        self.clear()

    def convert(self, changes=None, whole=None, new_key=None):
        has_former_rows = any(origin for _, origin in self.rows.values())
        if self.has_other_keys and new_key is None and not has_former_rows:
            raise MustFail
        if changes and self.strangers & self.former.keys():
            self.is_mixed = True
        if self.is_cleared and not has_former_rows:
            self.waiting = {key: (dict(it), key) for key, it in self.former.items()}
        self.is_deceived |= bool(self.denied)
        if whole:
            self.strangers, self.is_mixed = set(), False
        self.is_cleared, self.has_asked = False, True
        pairs, self.rows, self.waiting = [*self.rows.items(), *self.waiting.items()], {}, {}
        for key, (fields, origin) in pairs:
            if origin:
                former = self.former[origin]
                fields = whole(former) if whole else fields | (changes(former) if changes else {})
                key = new_key(origin) if new_key else key
            if key in self.rows:
                raise MustFail
            self.rows[key] = fields, origin

    def loop(self, target=lambda key: key, clears=False, is_collected=False, merges=False):
        """Store each former row under its `target`, unless that is None."""
        keys = self.ask()
        if clears:
            self.clear()
        for key in filter(target, keys):
            if merges and target(key) in self.rows:
                self.edit(self.rows[target(key)])
                continue
            origin = self.former_key(target(key)) if is_collected and self.goes_by_key else key
            self.store(target(key), self.whole(self.former[key]), origin)
            self.denied.discard(key)
            if origin != key:
                self.strangers.add(origin)
            if self.has_other_keys:
                self.waiting.pop(key, None)

    def reverse(self):
        targets = dict(zip(self.former, reversed(self.former), strict=True))
        self.loop(targets.get, clears=True, is_collected=True)

    def result(self):
        is_broken = "reference" in self.world.edits and self.link not in (None, *self.rows)
        if is_broken or self.is_mixed or self.waiting or self.is_lossy:
            raise MustFail
        return self.fields(), self.archive, self.seen


def shifted(key):
    return key + 1


def without_2(key):
    return None if key == 2 else key


SHIFT = "new_key=lambda key, row: K(N(key) + 1)"
COLLECT = "former = list(FORMER); T.clear()\n"
UNDONE = "try: self.undone({})\nexcept Undone: pass"
STEPS = {
    "add": ("T[K(9)] = ADDED", lambda it: it.add(9)),
    "replace": ("T[K(1)] = ADDED", lambda it: it.add(1)),
    "ensure": ("T.setdefault(K(1), ADDED)", lambda it: 1 in it.place_of(1) or it.add(1)),
    "delete": ("del T[K(2)]", lambda it: it.place_of(2).pop(2)),
    "discard": ("T.pop(K(3), None)", lambda it: it.place_of(3).pop(3, None)),
    "clear": ("T.clear()", Model.clear),
    "undone clear": (UNDONE.format(True), lambda it: None),
    "undone delete": (UNDONE.format(False), lambda it: None),
    "edit": ("key = K(1); EDIT", lambda it: it.edit(it.place_of(1)[1])),
    "edit all": ("for key in list(T): self.seen.append(0); EDIT", Model.edit_all),
    "has": ("self.seen.append(int(K(2) in T))", lambda it: it.seen.append(2 in it.place_of(2))),
    "count": ("self.seen.append(len(T))", lambda it: it.seen.append(len(it.scan()))),
    "range": ("self.seen.append(len([*T.range(K(0))]))", lambda it: it.seen.append(len(it.scan()))),
    "find": (
        "self.seen.append(len(self.everything.find(0)))",
        lambda it: it.seen.append(len(it.scan())),
    ),
    "relink": ("self.links[1] = 4", lambda it: setattr(it, "link", 4)),
    "unlink": ("self.links.clear()", lambda it: setattr(it, "link", None)),
    "changes": ("convert_rows(T, lambda row: CHANGES)", lambda it: it.convert(it.changes)),
    "changes note": (
        "convert_rows(T, lambda row: NOTE)",
        lambda it: it.convert(lambda row: {"note": row["name"]}),
    ),
    "whole": ("convert_rows(T, lambda row: WHOLE)", lambda it: it.convert(whole=it.whole)),
    "forgets": ("convert_rows(T, lambda row: FORGETS)", lambda it: it.convert(whole=it.whole)),
    "pops": (
        "convert_rows(T, lambda row: [ITEM.pop('pin', 0), WHOLE][1])",
        lambda it: it.convert(whole=it.without_pin),
    ),
    "new keys": (f"convert_rows(T, {SHIFT})", lambda it: it.convert(new_key=shifted)),
    "far keys": (
        "convert_rows(T, new_key=lambda key, row: K(N(key) + 10))",
        lambda it: it.convert(new_key=lambda key: key + 10),
    ),
    "colliding keys": (
        "convert_rows(T, new_key=lambda key, row: K(N(key) | 1))",
        lambda it: it.convert(new_key=lambda key: key | 1),
    ),
    "changes and keys": (
        f"convert_rows(T, lambda row: CHANGES, {SHIFT})",
        lambda it: it.convert(it.changes, new_key=shifted),
    ),
    "whole and keys": (
        f"convert_rows(T, lambda row: WHOLE, {SHIFT})",
        lambda it: it.convert(whole=it.whole, new_key=shifted),
    ),
    "look": ("list(FORMER)", Model.ask),
    "loop": ("for key, row in FORMER: T[K(N(key))] = WHOLE", Model.loop),
    "loop some": (
        "for key, row in FORMER:\n    if N(key) != 2: T[K(N(key))] = WHOLE",
        lambda it: it.loop(without_2),
    ),
    "collect": (
        "for key, row in list(FORMER): T[K(N(key))] = WHOLE",
        lambda it: it.loop(is_collected=True),
    ),
    "drop": (
        "RECIPE:\n    if N(key) != 2: T[K(N(key))] = WHOLE",
        lambda it: it.loop(without_2, clears=True),
    ),
    "shift": ("RECIPE: T[K(N(key) + 1)] = WHOLE", lambda it: it.loop(shifted, clears=True)),
    "merge": (
        "RECIPE:\n    if (key := K(N(key) | 1)) in T: EDIT\n    else: T[key] = WHOLE",
        lambda it: it.loop(lambda key: key | 1, clears=True, merges=True),
    ),
    "collect and shift": (
        COLLECT + "for key, row in former: T[K(N(key) + 1)] = WHOLE",
        lambda it: it.loop(shifted, clears=True),
    ),
    "collect and reverse": (
        COLLECT + "for (key, _), (_, row) in zip(former, former[::-1]): T[K(N(key))] = WHOLE",
        Model.reverse,
    ),
    "joined": ("convert_rows(T, lambda row: JOINED)", lambda it: it.convert(whole=it.whole)),
    "joined and keys": (
        f"convert_rows(T, lambda row: JOINED, {SHIFT})",
        lambda it: it.convert(whole=it.whole, new_key=shifted),
    ),
    "loop joined": ("for key, row in FORMER: T[K(N(key))] = JOINED", Model.loop),
    "shift joined": ("RECIPE: T[K(N(key) + 1)] = JOINED", lambda it: it.loop(shifted, clears=True)),
    "drop joined": (
        "RECIPE:\n    if N(key) != 2: T[K(N(key))] = JOINED",
        lambda it: it.loop(without_2, clears=True),
    ),
    "merge joined": (
        "RECIPE:\n    if (key := K(N(key) | 1)) in T: EDIT\n    else: T[key] = JOINED",
        lambda it: it.loop(lambda key: key | 1, clears=True, merges=True),
    ),
    "reverse joined": (
        COLLECT + "for (key, _), (_, row) in zip(former, former[::-1]): T[K(N(key))] = JOINED",
        Model.reverse,
    ),
    "move out joined": (
        "for key, row in FORMER: self.archive[N(key)] = JOINED\nT.clear()",
        Model.move_out,
    ),
    "move out": ("for key, row in FORMER: self.archive[N(key)] = WHOLE\nT.clear()", Model.move_out),
    "move in": ("for n, _ in self.former('imports'): T[K(n)] = ADDED", lambda it: it.add(30)),
    "then": ("THEN", Model.next_migration),
}
"""The code of each step, in which T is the table, and its effect in the model."""


def is_sensible(world, steps):
    """Leave out what a kind of row cannot do."""
    code = " ".join(STEPS[each][0] for each in steps)
    if not world.has_fields and re.search("CHANGES|NOTE|FORGETS|JOINED", code):
        return False
    # A migration that names the pin may change it.
    if "pops" in steps and ("optional" not in world.row or re.search("FORGETS|THEN", code)):
        return False
    return "then" not in (steps[0], steps[-1]) and steps.count("then") < 2


def allowed(world, steps):
    """Return the results that the model allows, besides a refusal."""
    found = []
    for goes_by_key in False, True:
        for sees_waiting in False, True:
            model, results = Model(world, sees_waiting, goes_by_key), []
            try:
                for step in steps:
                    STEPS[step][1](model)
                results.append(model.result())
            except (MustFail, KeyError):
                pass
            if sees_waiting or not model.is_deceived:
                found += results
                break
    return found


def outcome(world, steps):
    """Return the text of a refusal or None, and fail for a wrong result."""
    code = "\n".join(STEPS[each][0] for each in steps)
    migrations = [each.splitlines() for each in code.split("\nTHEN\n")]
    if isinstance(found := migrated(world, migrations), str):
        return found
    assert found in allowed(world, steps), f"{world} {steps}\n{second_source(world, migrations)}"
    return None


def random_programs(rng, count):
    edits = tuple(each for each in EDITS if rng.random() < 0.25)
    world = World(rng.choice([*ROWS]), rng.choice([*KEYS]), edits)
    while count:
        steps = rng.choices([*STEPS], k=rng.choice([1, 2, 3, 3, 4]))
        # Most programs that must fail are refused at once, and show little.
        if is_sensible(world, steps) and (allowed(world, steps) or rng.random() < 0.3):
            count -= 1
            yield world, steps


@pytest.mark.slow
@pytest.mark.parametrize("seed", ci_and_deep(range(400), 3))
def test_no_random_migration_is_silently_wrong(seed, monkeypatch):
    if seed % 3 == 2:
        # Rows are then stored early, as those of a large table are.
        monkeypatch.setattr(unit, "KEPT_ROWS", 1)
        monkeypatch.setattr(migration_unit, "KEPT_ROWS", 1)
    for world, steps in random_programs(Random(seed), 15):
        outcome(world, steps)


@pytest.mark.deep
@pytest.mark.parametrize("first", STEPS)
@pytest.mark.parametrize("edits", ["", "key", "narrowed"])
def test_no_migration_of_two_steps_is_silently_wrong(edits, first):
    world = World("dataclass", edits=tuple(edits.split()))
    for steps in product([first], STEPS):
        if is_sensible(world, steps):
            outcome(world, steps)


def test_a_further_row_does_not_hide_that_a_constructor_ignores_a_field():
    """pydantic takes the field only under its alias, and only the further row gives that."""
    assert "would reset pin" in outcome(World("aliased"), ["collect and shift", "add"])


RECIPES = ["changes"], ["changes", "edit all"], ["changes and keys"]
JOINING_RECIPES = ["joined"], ["drop joined"], ["merge joined"], ["move out joined"]
REBUILDING_RECIPES = ["whole"], ["whole and keys"], ["drop"], ["merge"]


@pytest.mark.slow
@pytest.mark.parametrize("row", ROWS)
@pytest.mark.parametrize(
    "edits", ci_and_deep([("amount",), (), ("amount", "renamed field", "renamed table")], 1)
)
def test_the_recipes_of_the_guide_run_with_each_kind_of_row(row, edits):
    world = World(row, edits=edits)
    recipes = *RECIPES, *JOINING_RECIPES, *REBUILDING_RECIPES, *[["new keys"]] * (not edits)
    for steps in (each for each in recipes if is_sensible(world, each)):
        refusal = outcome(world, steps)
        if row in ("salted", "aliased") and steps in REBUILDING_RECIPES:
            assert re.search("may change stored values|would reset pin", refusal)
        elif "in list" in row and (
            steps in RECIPES or (world.has_dicts and steps in REBUILDING_RECIPES)
        ):
            assert "does not say which item" in refusal
        elif "optional" in row and steps in RECIPES:
            # That dict could be a whole row too.
            assert "may be meant to remove" in refusal
        else:
            assert refusal is None, steps


NESTED = """
{decorator}
class Address({base}):
    street: str
    postcode: int
{decorator}
class Line({base}):
    article: str
    price: str
{decorator}
class Invoice({base}):
    customer: str
    address: Address
    lines: list[Line]
def invoice(postcode, price):
    address = Address(street="Elm", postcode=postcode)
    return Invoice(customer="Ada", address=address, lines=[Line(article="pen", price=price)])
class App(Durable):
    invoices: Table[int, Invoice]
"""
NESTED_RECIPE = """
    @migration(2)
    def convert_invoices(self):
        convert_rows(self.invoices, lambda row: {
            "address": {"postcode": f"{row['address']['postcode']:05}"},
            "lines": [line | {"price": Decimal(line.price)} for line in row.lines],
        })
"""


@pytest.mark.parametrize(
    "kind", ["@dataclass", "@define", "pydantic.BaseModel", "Struct", "NamedTuple", "TypedDict"]
)
def test_the_recipe_for_nested_records_runs_with_each_kind_of_row(kind):
    decorator, base = (kind, "") if kind.startswith("@") else ("", kind)
    first = NESTED.format(decorator=decorator, base=base)
    second = first.replace("postcode: int", "postcode: str").replace("price: str", "price: Decimal")
    release = Release(first).do("self.invoices[1] = invoice(123, '9.50')")
    (release := release.then(with_keywords(second + NESTED_RECIPE, version=2))).migrate()
    assert release.see("self.invoices[1]") == release.value("invoice('00123', Decimal('9.50'))")
