"""raft check: check whether a history of operations is linearizable."""

from __future__ import annotations

import gc
import json
import math
import os
import re
import sys
import time
from collections.abc import Hashable
from pathlib import Path
from typing import Any, Final

import click

from raft.cli.exit_codes import BadInput, VerdictCommand
from raft.tools.checker.drawing import svg
from raft.tools.checker.history import Operation
from raft.tools.checker.history_file import BadHistory, read_history
from raft.tools.checker.linearizability import MODELS, Model, Report, Verdict, check

LINEARIZABLE, NOT_LINEARIZABLE, UNKNOWN = 0, 1, 2
CODES: Final = {
    Verdict.OK: LINEARIZABLE,
    Verdict.ILLEGAL: NOT_LINEARIZABLE,
    Verdict.UNKNOWN: UNKNOWN,
}
BUDGET: Final = "60s"
_NO_STEPS = sys.maxsize


class _Undecided(click.ClickException):
    """The check ran out of memory before it reached a verdict."""

    exit_code = UNKNOWN


class _Budget(click.ParamType):  # type: ignore[type-arg]
    """A parameter type for the search budget: a time such as `30s`, or a number of steps."""

    name = "budget"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[int, float]:
        """Return (steps, seconds); the one that was not given is unlimited."""
        if isinstance(value, tuple):
            return value
        text = str(value).strip()
        if re.fullmatch(r"[0-9]{1,18}", text):
            return int(text), math.inf
        found = re.fullmatch(r"([0-9]{1,9}(?:\.[0-9]{1,9})?) ?(s|m)", text)
        if found is None:
            self.fail(
                f"{value!r} is not a budget; give a time such as 30s or 5m, or a number of steps "
                "such as 5000000"
            )
        return _NO_STEPS, float(found[1]) * (60 if found[2] == "m" else 1)


@click.command("check", cls=VerdictCommand)
@click.argument("file", type=click.Path(path_type=Path, allow_dash=True))
@click.option(
    "--model",
    "model_name",
    type=click.Choice(list(MODELS)),
    default="kv",
    show_default=True,
    help="The kind of object under each key.",
)
@click.option(
    "--budget",
    type=_Budget(),
    default=BUDGET,
    show_default=True,
    metavar="TIME|STEPS",
    help="How long to search: a time (30s, 5m), or a number of steps.",
)
@click.option(
    "--svg",
    "picture",
    type=click.Path(path_type=Path),
    help=(
        "If the history is not linearizable, draw the offending operations as a timeline in this "
        "file."
    ),
)
@click.option("--json", "as_json", is_flag=True, help="Print the verdict as one line of JSON.")
def check_(
    file: Path, model_name: str, budget: tuple[int, float], picture: Path | None, as_json: bool
) -> int:
    """Check whether the history in FILE is linearizable.

    A history is linearizable if a single copy of the state could have produced all its results, by
    executing one operation at a time, each between its call and its return. Each key is checked
    separately. If FILE is -, the history is read from standard input.

    \b
    FILE has one operation per line, as a JSON object:
      client    a string or integer; a client has one operation open at a time
      op        kv: put, get, delete, cas, append; register: read, write, cas;
                lock: acquire, release; queue: enqueue, dequeue
      key       the object that is operated on; required only for kv
      value     the value that is written
      expected  the value that a cas compares with
      output    the result: for get and dequeue the value, or null if there is
                none; for append the length; for cas, delete and locks a boolean
      ok        true (default): it succeeded; false: it definitely had no effect;
                null: unknown
      call      the start time, in nanoseconds
      return    the end time, on the same clock; null: the outcome is unknown,
                so it may take effect at any time after its call, or never

    \b
    Exit codes:
      0  linearizable
      1  not linearizable; the output lists a few operations that prove it
      2  unknown: the budget or the memory ran out before a verdict
      3  the file or the command line is invalid
    """  # noqa: D301 - a backspace character tells click to keep the lines of a paragraph
    if picture is not None and picture.exists() and file.exists() and picture.samefile(file):
        raise BadInput(f"--svg {picture} would replace the history; name another file")
    model = MODELS[model_name]
    began = time.monotonic()
    # The history lives until the end and has no reference cycles, so garbage collection would only
    # waste time.
    gc.disable()
    try:
        operations = _read(file, model)
        report = check(operations, model, budget[0], budget[1])
    except MemoryError:
        raise _Undecided("unknown: there is not enough memory") from None
    finally:
        gc.enable()
    seconds = time.monotonic() - began
    _print(_as_json(report, seconds) if as_json else _as_text(report, seconds))
    if picture is not None and report.verdict is Verdict.ILLEGAL:
        _draw(picture, report, model)
    return CODES[report.verdict]


def _print(text: str) -> None:
    """Print the verdict. A failure to print is not fatal, because the exit code carries it too."""
    encoding = sys.stdout.encoding or "ascii"
    try:
        click.echo(text.encode(encoding, "backslashreplace").decode(encoding))
        sys.stdout.flush()
    except BrokenPipeError:
        # The reader of the output, such as `head`, has exited. Output that is still buffered would
        # raise again when the interpreter flushes it.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except OSError as error:
        click.echo(f"raft: the verdict cannot be printed: {error.strerror or error}", err=True)


def _read(file: Path, model: Model) -> list[Operation]:
    ops = model.steps.keys()
    try:
        if str(file) == "-":
            return read_history(sys.stdin.buffer, "standard input", ops)
        with file.open("rb") as opened:
            return read_history(opened, str(file), ops)
    except BadHistory as error:
        raise BadInput(str(error)) from None
    except OSError as error:
        raise BadInput(f"{file} cannot be read: {error.strerror or error}") from None


def _as_text(report: Report, seconds: float) -> str:
    keys = "1 key" if report.key_count == 1 else f"{report.key_count} keys"
    about = f"{report.operation_count} operations on {keys}, {report.steps} steps, {seconds:.1f} s"
    if report.verdict is Verdict.OK:
        return f"linearizable: {about}"
    if report.verdict is Verdict.ILLEGAL:
        return f"not linearizable: {about}\n{report.text}"
    return (
        f"unknown: {about}\n{report.text}\n"
        "a larger --budget may reach a verdict; this does not mean that it is linearizable"
    )


def _as_json(report: Report, seconds: float) -> str:
    verdicts = {
        Verdict.OK: "linearizable",
        Verdict.ILLEGAL: "not linearizable",
        Verdict.UNKNOWN: "unknown",
    }
    return json.dumps(
        {
            "verdict": verdicts[report.verdict],
            "operations": report.operation_count,
            "keys": report.key_count,
            "steps": report.steps,
            "seconds": round(seconds, 3),
            "key": _plain_key(report.key),
            "piece": [json.loads(each.to_json()) for each in report.piece],
            "undecided": [_plain_key(each) for each in report.undecided],
        }
    )


def _plain_key(key: Hashable) -> object:
    return {"$bytes": key.hex()} if isinstance(key, bytes) else key


def _draw(picture: Path, report: Report, model: Model) -> None:
    """Write the timeline as SVG. A failure is reported, but does not change the exit code."""
    try:
        picture.write_text(svg(report.key, report.piece, model.name), encoding="utf-8")
    except OSError as error:
        click.echo(f"raft: {picture} cannot be written: {error.strerror or error}", err=True)
