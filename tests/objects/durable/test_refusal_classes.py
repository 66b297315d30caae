"""A refusal arrives as the class that was raised, or as its nearest base that the caller has."""

import asyncio
import pickle
import sys
from types import SimpleNamespace

import pytest

from raft.errors import CommandError, from_wire
from raft.objects import AsyncProxy, BlockingProxy, DeferredProxy, Durable, Refusal, command, query
from raft.objects.durable.methods import refusals
from raft.testing import InProcessCluster
from tests.objects.loading import IMPORTS, new_module

NOT_FOUND = "class NotFound(Missing): ..."
MISSING = "class Missing(Refusal): ..."
BASE = "from errors import Missing\n"
USERS = {"errors": MISSING, "users": BASE + NOT_FOUND}
BOTH = USERS | {"orders": BASE + NOT_FOUND}


@pytest.fixture
def process(monkeypatch):
    """Give a function that starts a program: only its modules' refusals exist from then on."""

    def start(sources):
        modules = {}
        for name, source in sources.items():
            monkeypatch.setitem(sys.modules, name, modules.setdefault(name, new_module(name)))
            exec(IMPORTS + source + "\nclass App(Durable): ...", vars(modules[name]))
            modules[name].App.__module__ = name
        spaces = [vars(it) for it in modules.values()]
        spaces += [vars(it) for space in spaces for it in space.values() if isinstance(it, type)]
        found = [it for space in spaces for it in space.values() if isinstance(it, type)]
        found = [it for it in found if issubclass(it, Refusal) and it.__module__ in modules]
        monkeypatch.setattr(refusals, "subclasses", lambda: found)
        return SimpleNamespace(modules=modules, plan=modules[name].App._raft_plan())

    return start


def sent(node, code):
    return node.plan.error_for(eval(code, {"Refusal": Refusal, **node.modules})).to_wire()


def received(caller, facts):
    return caller.plan.typed(from_wire(CommandError.code, facts))


@pytest.mark.parametrize(
    "imports",
    [
        "",
        "from users import NotFound",
        "from orders import NotFound",
        "from users import NotFound as A\nfrom orders import NotFound as B",
    ],
)
@pytest.mark.parametrize("name", ["app", "script"])
def test_two_refusals_of_one_name_stay_apart(process, imports, name):
    node = process(BOTH | {"app": imports})
    facts = [sent(node, f"{each}.NotFound()") for each in ("users", "orders")]
    caller = process(BOTH | {name: imports})
    assert [type(received(caller, it)).__module__ for it in facts] == ["users", "orders"]


NESTED = f"class User:\n    {NOT_FOUND}\nclass Order:\n    {NOT_FOUND}"
SITUATIONS = {
    "a new namesake": (BOTH | {"app": ""}, "orders", USERS | {"app": ""}, "errors.Missing"),
    "a new namesake of a visible class": (
        BOTH | {"app": "from orders import NotFound"},
        "orders",
        USERS | {"app": "from users import NotFound"},
        "errors.Missing",
    ),
    "a new namesake of a script's class": (
        BOTH | {"app": BASE + NOT_FOUND},
        "orders",
        {"errors": MISSING, "script": BASE + NOT_FOUND},
        "errors.Missing",
    ),
    "other imports": (
        BOTH | {"app": "from orders import NotFound"},
        "orders",
        BOTH | {"app": "from users import NotFound"},
        "orders.NotFound",
    ),
    "a moved class": (
        USERS | {"app": ""},
        "users",
        {"errors": f"{MISSING}\n{NOT_FOUND}", "app": ""},
        "errors.NotFound",
    ),
    "a moved class beside its namesake": (
        BOTH | {"app": ""},
        "orders",
        USERS | {"sales": BASE + NOT_FOUND, "app": ""},
        "sales.NotFound",
    ),
    "two moved classes": (
        BOTH | {"app": ""},
        "orders",
        {"errors": MISSING, "people": BASE + NOT_FOUND, "sales": BASE + NOT_FOUND, "app": ""},
        "errors.Missing",
    ),
    "two moved classes that are nested": (
        {"errors": MISSING, "app": BASE + NESTED},
        "app.User",
        {"errors": MISSING, "script": BASE + NESTED},
        "script.User.NotFound",
    ),
    "a subclass with the name of its base": (
        USERS | {"app": "import users\nclass NotFound(users.NotFound): ..."},
        "app",
        USERS | {"app": ""},
        "users.NotFound",
    ),
    "both releases in one process": (
        {"errors": MISSING, "app": BASE + NOT_FOUND},
        "app",
        {"errors": MISSING, "app": BASE + NOT_FOUND, "former": BASE + NOT_FOUND},
        "former.NotFound",
    ),
}


@pytest.mark.parametrize("situation", SITUATIONS)
def test_a_caller_of_another_release_gets_its_own_class(process, situation):
    node_sources, owner, caller_sources, expected = SITUATIONS[situation]
    facts = sent(process(node_sources), f"{owner}.NotFound('a', 1)")
    error = received(caller := process(caller_sources), facts)
    assert (type(error), error.args) == (eval(expected, caller.modules), ("a", 1))


WITH_FIELDS = "@define\nclass Conflict(Refusal):\n    day: datetime\n"
PLAIN = "class Conflict(Refusal):\n    day: datetime\n"
TAKEN = "@define\nclass Taken(Conflict):\n    day: datetime\n    seat: int = 1\n"
MINE = "class Mine(Taken): ..."


@pytest.mark.parametrize("base", [WITH_FIELDS, PLAIN], ids=["fields", "plain"])
@pytest.mark.parametrize(("known", "name"), [("", "Conflict"), (TAKEN, "Taken")], ids=["1", "2"])
def test_the_nearest_base_has_its_values(process, base, known, name):
    facts = sent(process({"app": base + TAKEN + MINE}), "app.Mine(app.datetime(2030, 1, 2))")
    error = received(process({"app": base + known}), facts)
    assert (type(error).__name__, error.day.year) == (name, 2030)


def test_a_refusal_without_a_known_base_is_also_the_error_of_a_plain_caller(process):
    facts = sent(process({"app": MISSING}), "app.Missing('a')")
    error = pickle.loads(pickle.dumps(received(process({"app": ""}), facts)))
    plain = CommandError("Missing", '{"args":["a"]}')
    assert (isinstance(error, Refusal), isinstance(error, CommandError)) == (True, True)
    assert (str(error), error.to_wire()) == (str(plain), plain.to_wire())
    assert facts == plain.to_wire() | {"classes": facts["classes"]}


def test_refusal_itself_arrives(process):
    error = received(node := process({"app": ""}), sent(node, "Refusal('sold out')"))
    assert (type(error), error.args) == (Refusal, ("sold out",))


@pytest.mark.parametrize("classes", [None, "", "[", "[1]", 1])
def test_the_name_decides_if_a_node_sends_no_classes(process, classes):
    caller = process(USERS | {"app": ""})
    facts = {"reason": "NotFound", "detail": "{}", "classes": classes}
    assert type(received(caller, facts)) is caller.modules["users"].NotFound
    assert type(received(caller, facts | {"reason": "Other"})) is CommandError


class Shop(Durable):
    class Absent(Refusal): ...

    @command
    def cancel(self) -> None:
        raise Order.Absent

    @query
    def find(self) -> None:
        raise Order.Absent


class Order:
    class Absent(Refusal): ...


@pytest.mark.parametrize("base", [BlockingProxy, DeferredProxy, AsyncProxy])
def test_each_proxy_gets_the_class_through_a_cluster(base):
    with InProcessCluster(Shop) as cluster:
        proxy = type("Remote", (base, Shop), {})(
            cluster.client() if base is DeferredProxy else cluster
        )
        wait = {DeferredProxy: cluster.run, AsyncProxy: asyncio.run}.get(base, bool)
        for method in proxy.cancel, proxy.find:
            with pytest.raises(Order.Absent):
                wait(method())
