"""Loading a class from its source."""

from __future__ import annotations

import sys
import types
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


def load(source: str) -> Any:
    module = types.ModuleType(f"tests.objects.made{next(_numbers)}")
    sys.modules[module.__name__] = module
    exec(compile(IMPORTS + source, module.__name__, "exec", dont_inherit=True), vars(module))
    return module
