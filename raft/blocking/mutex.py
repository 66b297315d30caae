"""A re-entrant lock that an exception from a signal handler cannot leave acquired."""

from __future__ import annotations

import sys
import threading

if sys.version_info >= (3, 14):
    import _thread

    class Mutex(_thread.RLock):  # type: ignore[misc]
        """CPython 3.14 runs signal handlers between a built-in `__enter__` and its `with` block.

        It runs none when a Python function returns. `__exit__` must remain the built-in one,
        because handlers also run when a Python function begins.
        """

        def __enter__(self) -> bool:  # type: ignore[override]
            depth = self._recursion_count()  # type: ignore[attr-defined]
            try:
                self.acquire()
            except BaseException:
                if self._recursion_count() > depth:  # type: ignore[attr-defined]
                    self.release()
                raise
            return True

else:
    Mutex = threading.RLock
