"""Limits how much of other packages is read to find what the methods of a class might change.

A package that exceeds the limit is *unread*. It might change its own variables and objects, and
those that a method gives to it. Like a library that is known by name, it is taken to change
nothing else.
"""

from __future__ import annotations

import builtins
import inspect
import sys
from collections import Counter
from collections.abc import Sequence
from enum import Enum
from types import FunctionType, ModuleType
from typing import Any, Final

from raft.objects.durable.reader.source import file_length
from raft.objects.durable.sharing.members import is_frozen, variables_of
from raft.objects.durable.values.record_classes import record_class
from raft.objects.table import MISSING

PACKAGE_STEPS: Final = 3000
"""The limit for each package. Reading its source counts as steps too."""
CHARACTERS_PER_STEP: Final = 50
ANY_HOLDER: Final = "*"
"""Stands for each package that `holds` an object."""


class Allowance:
    """Counts the steps that one search takes in each package other than the `own` one.

    Attributes:
        unread: each package that has exceeded the limit, with the first method that uses it.
        given: the `id` of each argument of a function, with that function's package.
    """

    def __init__(self, own: str, most_steps: int) -> None:
        self.own = own
        self.unread: dict[str, str] = {}
        self.given: set[tuple[int, str]] = set()
        self._most_steps = most_steps
        self._steps = Counter[str]()
        self._users: dict[str, str] = {}
        self._files: set[str] = set()

    def permits(self, method: str, package: str, steps: int = 1) -> bool:
        """Count some steps, and return whether they may be taken."""
        if package == self.own:
            return True
        user = self._users.setdefault(package, method)
        self._steps[package] += steps
        if self._steps[package] > self._most_steps:
            self.unread[package] = user
        return package not in self.unread

    def permits_reading(self, method: str, function: FunctionType) -> bool:
        """Count the file of a function once, and return whether the function may be read."""
        package, file = package_of(function), function.__code__.co_filename
        is_permitted = self.permits(method, package)
        if not is_permitted or package == self.own or file in self._files:
            return is_permitted
        self._files.add(file)
        size = file_length(function)
        return self.permits(method, package, size // CHARACTERS_PER_STEP)

    def holds(self, package: str, value: object) -> bool:
        """Return whether an object is an argument, an instance or a variable of a package."""
        if (id(value), package) in self.given or package_of(value) == package:
            return True
        modules = (it for at, it in sys.modules.copy().items() if at.partition(".")[0] == package)
        return any(it is value for each in modules for it in [*variables_of(each).values()])


def module_of(value: Any) -> str:
    """Return the name of a module, or of that of a function, a class or an object's class."""
    if type(value) is FunctionType:
        return str(value.__globals__.get("__name__"))
    if type(value) is ModuleType:
        return str(variables_of(value).get("__name__"))
    return str((value if issubclass(type(value), type) else type(value)).__module__)


def package_of(value: Any) -> str:
    """Return the top-level package of `module_of(value)`."""
    return module_of(value).partition(".")[0]


def changing_package(owner: Any, key: str, values: Sequence[Any]) -> str:
    """Return the package that might change the `values` of a variable if it is unread, or "".

    The `owner` has the variable `key`. Without a key, it is a mutable collection.
    """
    if not key:
        return ANY_HOLDER
    if all(map(_is_definition, values)):
        return ""
    if type(owner) is dict:
        is_built_in = key not in owner and key in vars(builtins)
        return "" if is_built_in else str(owner.get("__name__")).partition(".")[0]
    if inspect.isclass(owner):
        # A stored record has its own value for each field, which hides the default in its class.
        record = record_class(owner)
        return "" if record and key in record.attributes else package_of(owner)
    if type(owner) is ModuleType:
        return package_of(owner)
    return "" if isinstance(owner, Enum | tuple) or is_frozen(owner) else ANY_HOLDER


def _is_definition(value: Any) -> bool:
    """Return whether a variable with this value names a piece of code, or is absent."""
    is_code = inspect.isroutine(value) or hasattr(type(value), "__get__")
    return is_code or value is MISSING or isinstance(value, type | ModuleType | Enum)
