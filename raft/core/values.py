"""The `value` decorator, for immutable classes that are instantiated very often.

Creating an instance of a frozen attrs class takes three to seven times as long as for a mutable
one, and each write creates about forty values. So type checkers see these classes as
`attrs.frozen`, while at run time they are ordinary slotted, hashable classes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from attrs import frozen as value
else:
    from functools import partial

    from attrs import define

    value = partial(define, unsafe_hash=True)

__all__ = ["value"]
