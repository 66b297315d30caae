"""Values as JSON, for HTTP and the command line.

Bytes are in base64, and "inf", "-inf" and "nan" stand for those floats. A key that is no string is
its own JSON text. Fields have their present names.
"""

from __future__ import annotations

import math
from typing import Any, Final

import msgspec

from raft.objects.durable.values.check import dumped, encoded
from raft.objects.durable.values.nodes import Dumping, Loading, Node

_INPUT: Final = Loading(checks_limits=True, is_input=True, is_json=True)


def to_json(node: Node, value: Any) -> Any:
    """Return a value as one that any JSON encoder accepts, or raise `Misfit`."""
    (how := Dumping()).is_json = True
    return _spelled_out(dumped(node, value, how))


def from_json(node: Node, given: Any) -> Any:
    """Return the validated value of decoded JSON, which can be stored; or raise `Misfit`."""
    encoded(node, value := node.load(given, _INPUT))
    return value


def _spelled_out(plain: Any) -> Any:
    if isinstance(plain, dict):
        return {_key(key): _spelled_out(each) for key, each in plain.items()}
    if isinstance(plain, list | tuple):
        return [_spelled_out(each) for each in plain]
    if isinstance(plain, float) and not math.isfinite(plain):
        return str(plain)
    return msgspec.to_builtins(plain)


def _key(plain: Any) -> str:
    found = _spelled_out(plain)
    return found if type(found) is str else msgspec.json.encode(found).decode()
