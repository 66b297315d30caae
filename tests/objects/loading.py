"""Loading a class from its source."""

from __future__ import annotations

import linecache
import sys
import types
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import module_from_spec
from itertools import count
from typing import Any

IMPORTS = """
import enum, uuid
from datetime import datetime
from typing import *
from attrs import Factory, define, field, frozen
from raft.objects import *
"""

_numbers = count()


def new_module(name: str) -> types.ModuleType:
    """Return an empty module. From CPython 3.15 on, `linecache` warns of one without a loader."""
    return module_from_spec(ModuleSpec(name, Loader()))


def load(source: str, keeps_source: bool = False) -> Any:
    module = new_module(f"tests.objects.made{next(_numbers)}")
    sys.modules[module.__name__] = module
    if keeps_source:
        lines = (IMPORTS + source).splitlines(keepends=True)
        linecache.cache[module.__name__] = 0, None, lines, module.__name__
    exec(compile(IMPORTS + source, module.__name__, "exec", dont_inherit=True), vars(module))
    return module
