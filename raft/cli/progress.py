"""A progress bar on standard error, which is shown only on a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def progress(
    what: str, total: int | None = None, is_shown: bool = True, unit: str = ""
) -> Iterator[Callable[[int], object]]:
    """Show a bar labelled `what`; yield a function that takes the bytes or `unit` done so far."""
    if not is_shown or not sys.stderr.isatty():
        yield lambda _: None
        return
    from rich.console import Console
    from rich.filesize import decimal
    from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn

    with Progress(
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        TextColumn("{task.fields[done]}"),
        TimeElapsedColumn(),
        console=Console(stderr=True),
        transient=True,
        redirect_stdout=False,
    ) as bar:
        task = bar.add_task(what, total=total, done="")
        yield lambda done: bar.update(
            task, completed=done, done=f"{done:,} {unit}" if unit else decimal(done)
        )
