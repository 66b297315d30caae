"""Migrations: methods that change the state of a class once, at the switch to a new version.

A migration may rewrite millions of rows in one entry. So it keeps no undo log: the leaves of the
tables are frozen before it, and put back if it raises. Its effects are a checksum of its result.
"""

from __future__ import annotations

import ast
import gc
import inspect
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from types import FrameType, FunctionType
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from raft.errors import BadConfiguration
from raft.internal_interfaces import NewerState
from raft.objects.frozen.schema import Schema
from raft.objects.frozen.validators import module_source
from raft.objects.frozen.values import safe_detail
from raft.objects.methods import Remote

Function = TypeVar("Function", bound=Callable[[Any], None])

_VERSION: Final = "_raft_migration"
_DECLARED: Final = "_raft_declared_migrations"
"""A class attribute with the name and version of each migration that the class body has marked."""
_NEVER: Final = 1 << 30
"""A threshold that the garbage collector does not reach."""


def migration(version: int) -> Callable[[Function], Function]:
    """Mark a method that changes the stored data for `version` of the class.

    It runs once on every node, when the cluster switches from a lower version, and must be
    deterministic. It can read the fields that this release retires. If it raises, all its changes
    are undone and the switch does not happen.

    Never remove the method. Once each node has a snapshot from after the switch, its body may
    become `raise NotImplementedError`. Such code refuses data of a lower version.
    """
    if type(version) is not int or version < 2:
        raise BadConfiguration("write @migration(2), with the version for which it runs")

    def mark(function: Function) -> Function:
        if getattr(function, _VERSION, version) != version:
            raise BadConfiguration(
                f"{function.__name__}() is marked for two versions; write a method for each"
            )
        setattr(function, _VERSION, version)
        # A later member of the same name, or a decorator, may replace the function in its class.
        if "__qualname__" in (body := _namespace_of(sys._getframe(1))):
            name = getattr(function, "__name__", "migration")
            body[_DECLARED] = (*body.get(_DECLARED, ()), (name, version))
        return function

    return mark


def migrations_of(kind: Any) -> dict[int, Any]:
    """Return the migrations of a class by version; raise `BadConfiguration` for a wrong one."""
    found: dict[int, Any] = {}
    for name, member in inspect.getmembers_static(kind, _is_marked):
        version, path = getattr(member, _VERSION), f"{kind.__name__}.{name}()"
        inner = inspect.unwrap(member, stop=_is_lazy)
        is_plain = inspect.isfunction(member) and inspect.isfunction(inner) and not _is_lazy(inner)
        if not is_plain or len(inspect.signature(member).parameters) != 1:
            raise BadConfiguration(
                f"{path}: a migration is a plain method without arguments, `yield` or `async`. A "
                "decorator on it must return a function, with functools.wraps"
            )
        if version > kind._version:
            raise BadConfiguration(f"{path}: write `version={version}` in the class statement")
        if version in found:
            raise BadConfiguration(
                f"{path}: version {version} has another migration. Give the class and the new "
                f"migration version {kind._version + 1}; join the two only if no cluster has "
                f"switched to version {version}, because a migration never runs twice"
            )
        found[version] = member
    _check_hidden(kind, found)
    for node in _misplaced(kind) if kind._version not in (1, *found) else ():
        raise BadConfiguration(
            f"{kind.__name__} has no migration to version {kind._version}, and {node.name}() in "
            f"line {node.lineno} of {kind.__module__} would never run; define it directly in the "
            "body of the class"
        )
    return dict(sorted(found.items()))


def _is_lazy(function: Any) -> bool:
    """Return whether calling `function` does not run its body, which a decorator may conceal."""
    tests = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
    return any(test(function) for test in tests)


def _check_hidden(kind: Any, found: Mapping[int, Any]) -> None:
    """Raise `BadConfiguration` for a migration that neither runs nor is replaced by a subclass."""
    members = [(base, name, member) for base in kind.__mro__ for name, member in vars(base).items()]
    for base in kind.__mro__:
        declared = vars(base).get(_DECLARED, ())
        held = [(name, at) for name, each in vars(base).items() for at in _versions_within(each)]
        for name, version in (*declared, *held):
            if version not in found or [at for _, at in declared].count(version) > 1:
                raise BadConfiguration(
                    f"{kind.__name__}.{name}(): an override or a decorator hides this migration; "
                    f"give it a name of its own, write @migration({version}) once, as the first "
                    "line above it, and exempt it from a decorator of the class that replaces "
                    "methods"
                )
            owners = [owner for owner, _, each in members if each is found[version]]
            if not any(issubclass(owner, base) for owner in owners):
                raise BadConfiguration(
                    f"{kind.__name__}.{name}(): the migration of {owners[0].__name__} hides that "
                    f"of {base.__name__}; override it in {kind.__name__}, and call both there"
                )


def _misplaced(kind: Any) -> Iterator[ast.FunctionDef]:
    """Yield the migrations to the version of `kind` in its module that no class would run.

    This reads the source, because a definition after a `return` leaves no trace in the bytecode.
    """
    names = getattr(sys.modules.get(kind.__module__), "__dict__", {})

    def value_of(node: ast.expr) -> object:
        if isinstance(node, ast.Attribute):
            return inspect.getattr_static(value_of(node.value), node.attr, None)
        return names.get(node.id) if isinstance(node, ast.Name) else getattr(node, "value", None)

    def marks(node: ast.expr) -> bool:
        if not isinstance(node, ast.Call) or value_of(node.func) is not migration:
            return False
        return kind._version in map(value_of, [*node.args, *(it.value for it in node.keywords)])

    def is_owner(node: ast.AST, parent: ast.AST) -> bool:
        """Return whether a migration directly in `node` may run in some class."""
        if not isinstance(node, ast.ClassDef) or getattr(parent, "name", "") == kind.__name__:
            return False
        named = names.get(node.name)
        return not (issubclass(type(named), type) and issubclass(named, Remote))  # type: ignore[arg-type]

    def within(parent: ast.AST, may_run: bool) -> Iterator[ast.FunctionDef]:
        for node in ast.iter_child_nodes(parent):
            if isinstance(node, ast.FunctionDef) and not may_run:
                yield from [node] if any(map(marks, node.decorator_list)) else []
            if isinstance(node, ast.FunctionDef | ast.ClassDef):
                yield from within(node, is_owner(node, parent))
            elif not isinstance(node, ast.expr):
                yield from within(node, may_run)

    with suppress(KeyError, RecursionError, SyntaxError, TypeError, ValueError):
        if "migration" in (source := module_source(kind)):
            yield from within(ast.parse(source), False)


def _namespace_of(frame: FrameType) -> dict[str, Any]:
    """Return the names of the class body or module that runs `frame`, or that has called it."""
    while frame.f_code.co_flags & inspect.CO_OPTIMIZED and frame.f_back is not None:
        frame = frame.f_back
    return frame.f_locals


def _is_marked(member: object) -> bool:
    # Any object may be a class attribute, so its `__getattr__` must not run.
    return inspect.getattr_static(member, _VERSION, None) is not None


def _versions_within(member: object, depth: int = 3) -> Iterator[int]:
    """Yield the version of a migration, and of those that `member` wraps as a decorator does."""
    if type(member) is FunctionType:
        yield from [getattr(member, _VERSION)] if hasattr(member, _VERSION) else []
        inner = gc.get_referents(*member.__closure__ or ())
    elif hasattr(type(member), "__get__") or (
        callable(member) and not issubclass(type(member), type)
    ):
        held = gc.get_referents(member)
        inner = [*held, *(value for each in held if type(each) is dict for value in each.values())]
    else:
        return
    for each in inner if depth else ():
        yield from _versions_within(each, depth - 1)


def due(before: Schema, after: Schema) -> list[int]:
    """Return the versions of the migrations that the switch from `before` to `after` needs."""
    return [each for each in after.migrations if each > before.version]


def oldest(migrations: Mapping[int, Any]) -> int:
    """Return the lowest version of the data that code with these migrations can run.

    Once the body of a migration is deleted, the other methods no longer handle earlier data either.
    """
    deleted = (
        version
        for version, function in migrations.items()
        if inspect.unwrap(function).__code__.co_names == ("NotImplementedError",)
    )
    return max(deleted, default=1)


def check_bodies(name: str, migrations: Mapping[int, Any], stored: Schema) -> None:
    """Raise `NewerState` if `stored` needs a migration whose body has been deleted."""
    if stored.version < (version := oldest(migrations)):
        raise NewerState(
            f"{name} cannot replay the stored data: it has version {stored.version}, and the body "
            f"of the migration {migrations[version].__name__}() is deleted. Run the former code "
            "until the node has a snapshot from after the switch (raft snapshot); with manual "
            "upgrades, raft upgrade finalize makes that switch"
        )


def check_versions(name: str, own: Schema, stored: Schema) -> None:
    """Raise `BadConfiguration` unless the switch from `stored` can run all new migrations.

    A switch runs at most one. The schema of a release that is left out is unknown, so its migration
    would lose what it writes to fields that were retired since, or fill those of later releases.
    """
    if len(versions := due(stored, own)) > 1:
        raise BadConfiguration(
            f"{name} has migrations to the versions {', '.join(map(str, versions))}, and the data "
            f"has version {stored.version}; a switch runs only one, so upgrade to the release of "
            f"version {versions[0]} first"
        )
    for version in own.migrations:
        if version <= stored.version and version not in stored.migrations:
            raise BadConfiguration(
                f"{name} has a new migration to version {version}, and the cluster has version "
                f"{stored.version} already; give the class and the migration version "
                f"{stored.version + 1}"
            )


def between(before: Schema, after: Schema) -> Schema:
    """Return the schema under which migrations run: the new one, with the retired fields."""
    return replace(after, state=before.state | after.state)


def without_full_collections(work: Callable[[], bytes]) -> bytes:
    """Call `work` while the garbage collector examines only young objects.

    That frees most cyclic garbage. A full collection of millions of rows would hold the GIL for too
    long. This is no `contextmanager`, which cannot pass on an exception that is a frozen dataclass.
    """
    before = gc.get_threshold()
    gc.set_threshold(before[0], before[1], _NEVER)
    try:
        return work()
    finally:
        # Otherwise another node of this process is migrating, and restores the thresholds.
        if before[2] != _NEVER:
            gc.set_threshold(*before)


def failure_text(function: Any, error: Exception) -> str:
    """Return a message that names a failed migration, its exception's class and the line."""
    frames = traceback.extract_tb(error.__traceback__)
    own = [
        each for each in frames if each.filename == inspect.unwrap(function).__code__.co_filename
    ]
    place = f" in {own[-1].filename}:{own[-1].lineno}" if own else ""
    detail = safe_detail(error)
    return f"the migration {function.__name__}() raised {type(error).__name__}{place}{detail}"
