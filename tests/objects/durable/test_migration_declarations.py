"""A migration that is declared wrongly, and so would never run, is refused at the start."""

import functools
import sys
import types
from types import FunctionType

import pytest
from attrs import define

from raft import IStateMachine
from raft.errors import BadConfiguration
from raft.objects import Durable, migration, query
from raft.objects.migrations import migrations_of


class Hotel(Durable):
    count: int = 0


class Migrating(Hotel, version=2):
    @migration(2)
    def reset(self) -> None:
        self.count = 0


def test_wrong_migrations_are_refused_at_the_start():
    with pytest.raises(BadConfiguration, match=r"write @migration\(2\)"):
        migration(lambda self: None)

    @define
    class Ahead(Hotel):
        @migration(2)
        def change(self) -> None: ...

    @define
    class Demanding(Hotel, version=2):
        @migration(2)
        def change(self, how) -> None: ...

    @define
    class Twice(Migrating):
        @migration(2)
        def change(self) -> None: ...

    for code, text in ((Ahead, "version=2"), (Demanding, "without arguments"), (Twice, "join")):
        with pytest.raises(BadConfiguration, match=text):
            IStateMachine(code())


def test_a_method_cannot_be_the_migration_of_two_versions():
    with pytest.raises(BadConfiguration, match="marked for two versions"):
        migration(2)(migration(3)(lambda self: None))


def test_a_hidden_migration_is_refused():
    def timed(function):
        return lambda self: function(self)

    @define
    class Decorated(Hotel, version=2):
        @timed
        @migration(2)
        def convert(self) -> None: ...

    @define
    class Base(Hotel, version=2):
        @migration(2)
        def convert(self) -> None: ...

    @define
    class Overriding(Base):
        def convert(self) -> None: ...

    for code in (Decorated, Overriding):
        with pytest.raises(BadConfiguration, match=r"convert\(\): an override or a decorator"):
            IStateMachine(code())


def test_a_migration_that_a_decorator_compiles_anew_is_not_left_out():
    def recompiled(function):
        return FunctionType(function.__code__, function.__globals__)

    @define
    class Checked(Hotel, version=2):
        @recompiled
        @migration(2)
        def move(self) -> None: ...

    with pytest.raises(BadConfiguration, match="a decorator hides this migration"):
        IStateMachine(Checked())


@pytest.mark.parametrize("name", ["move", "__move"])
@pytest.mark.parametrize(
    "later",
    [
        "@migration(2)\n    def {}(self) -> None: ...",
        "@migration(3)\n    def {}(self) -> None: ...",
        "@query\n    def {}(self) -> None: ...",
        "@property\n    def {}(self) -> None: ...",
        "{} = None",
    ],
)
def test_a_later_member_of_the_class_cannot_replace_a_migration(name, later):
    names = {"Durable": Durable, "migration": migration, "query": query}
    first = f"@migration(2)\n    def {name}(self) -> None: ..."
    exec(f"class Merged(Durable, version=3):\n    {first}\n    {later.format(name)}", names)
    with pytest.raises(BadConfiguration, match="a name of its own"):
        migrations_of(names["Merged"])


def test_a_class_attribute_that_answers_every_name_is_no_migration():
    class Settings(dict):
        __getattr__ = dict.get

    @define
    class Configured(Hotel):
        _settings = Settings(vat=19)

    assert IStateMachine(Configured()).served.plan.migrations == {}


def test_a_migration_cannot_hide_that_of_an_unrelated_base():
    class Guests(Durable):
        @migration(2)
        def migrate(self) -> None: ...

    class Rooms(Durable):
        @migration(2)
        def migrate(self) -> None: ...

    @define
    class Both(Guests, Rooms, version=2): ...

    class Helped(Durable):
        def migrate(self) -> None: ...

        @migration(2)
        def convert(self) -> None: ...

    @define
    class WithHelper(Helped, Rooms, version=2): ...

    @define
    class Joined(Guests, Rooms, version=2):
        @migration(2)
        def migrate(self) -> None:
            Guests.migrate(self)
            Rooms.migrate(self)

    with pytest.raises(BadConfiguration, match="the migration of Guests hides that of Rooms"):
        IStateMachine(Both())
    with pytest.raises(BadConfiguration, match="the migration of Helped hides that of Rooms"):
        IStateMachine(WithHelper())
    assert IStateMachine(Joined()).served.plan.migrations == {2: Joined.migrate}


def test_a_migration_whose_body_would_never_run_is_refused_under_a_decorator_too():
    def generator(self):
        yield

    async def coroutine(self): ...

    async def asynchronous_generator(self):
        yield

    for body in generator, coroutine, asynchronous_generator:

        @define
        class Lazy(Hotel, version=2):
            @migration(2)
            @functools.wraps(body)
            def move(self):
                self.move.__wrapped__(self)

        with pytest.raises(BadConfiguration, match="`yield` or `async`"):
            IStateMachine(Lazy())


def test_the_refusal_of_a_migration_names_its_decorator():
    def body(self): ...

    @define
    class Decorated(Hotel, version=2):
        @migration(2)
        @functools.wraps(functools.partial(body))
        def move(self): ...

    with pytest.raises(BadConfiguration, match="A decorator on it must return a function"):
        IStateMachine(Decorated())


@pytest.mark.parametrize(
    ("above", "indent"),
    [
        ("", 0),
        ("    class Migrations:", 8),
        ("    @property\n    def size(self):\n        return len(self.new)", 8),
        ("class Remote(BlockingProxy, App):", 4),
        ("def main():", 4),
        ("class Other(Durable, version=2):", None),
        ("class Mixin:", None),
        ("IStateMachine(App())\nclass Later(Durable, version=2):", None),
    ],
)
def test_a_migration_that_is_indented_wrongly_is_refused(above, indent, tmp_path, monkeypatch):
    (path := tmp_path / "misplaced.py").write_text(f"""
from attrs import Factory, define
from raft import IStateMachine
from raft.objects import BlockingProxy, Durable, Table, migration

@define
class App(Durable, version=2):
    old: Table[int, int] = Factory(Table)
    new: Table[int, int] = Factory(Table)
{above}
{" " * (4 if indent is None else indent)}@migration(2)
{" " * (4 if indent is None else indent)}def move(self) -> None: self.new.update(self.old)
""")
    monkeypatch.setitem(sys.modules, "misplaced", module := types.ModuleType("misplaced"))
    module.__file__ = str(path)
    exec(path.read_text(), vars(module))
    if indent is None:
        assert IStateMachine(module.App()).served.plan.migrations == {}
        return
    with pytest.raises(BadConfiguration, match="directly in the body of the class"):
        IStateMachine(module.App()).served.check_migrations(1)
