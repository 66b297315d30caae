"""Reports the first use of a record's attributes, which comes before each change in place.

Python has no such notice for a single object. So the classes of the watched records get their own
`__getattribute__` and `__setattr__` while one command runs. The notices only save time: a change
that bypasses them, as through an earlier reference to a list in the record, is found later.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from threading import Lock, get_ident
from typing import Any, Final

from msgspec import Struct

_CHANGING_CLASSES: Final = Lock()
"""Two watches in different threads could put a class's methods back in the wrong order."""


class AccessWatch(ExitStack):
    """Watches records until it is closed.

    Attributes:
        is_paused: whether the engine itself is reading the records.
    """

    def __init__(self) -> None:
        super().__init__()
        self.is_paused = False
        self._thread = get_ident()
        self._notices: dict[int, Callable[[], None]] = {}
        self._classes: set[type] = set()
        self._has_lock = _CHANGING_CLASSES.acquire(blocking=False)
        if self._has_lock:
            self.callback(_CHANGING_CLASSES.release)
        self.callback(self._notices.clear)

    def add(self, record: object, notice: Callable[[], None]) -> None:
        """Call `notice` once, before this thread next reads or sets an attribute of `record`."""
        if self._has_lock and (kind := type(record)) not in self._classes:
            self._classes.add(kind)
            # Built-in classes such as dict cannot be changed.
            with suppress(TypeError):
                self._wrap(kind, "__getattribute__")
                # The setter of a Struct is not a method, so it could not be put back.
                if not issubclass(kind, Struct):
                    self._wrap(kind, "__setattr__")
        self._notices[id(record)] = notice

    def _wrap(self, kind: type, name: str) -> None:
        original, own, notices = getattr(kind, name), vars(kind).get(name), self._notices

        def method(record: object, /, *arguments: Any) -> Any:
            if not self.is_paused and id(record) in notices and get_ident() == self._thread:
                notices.pop(id(record))()
            return original(record, *arguments)

        type.__setattr__(kind, name, method)
        if own is None:
            self.callback(type.__delattr__, kind, name)
        else:
            self.callback(type.__setattr__, kind, name, own)
