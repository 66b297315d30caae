"""The report of `raft replay`, as text and as JSON."""

from __future__ import annotations

import os
import traceback
from collections.abc import Iterator
from itertools import takewhile
from operator import eq
from pathlib import Path
from typing import Any, Final

import click
import msgspec
from attrs import frozen

from raft.cli.exit_codes import BadInput
from raft.cli.json_output import to_json
from raft.cli.tables import printable
from raft.codec import PLAIN, UNREADABLE
from raft.errors import BadCommand, RaftError, from_wire
from raft.formats.records import Kind
from raft.internal_interfaces import SwitchFailed
from raft.node.log.entries import entry_of
from raft.replay.recording import RecordingWriter
from raft.replay.report import Difference, Report
from raft.replay.run import ReplayOptions
from raft.replay.source import Source
from raft.replica import Result
from raft.replica.error_facts import class_name

SHOWN: Final = 200
"""How many characters of a command or result are shown."""
CONTEXT: Final = 40
"""In a long result, how many characters are shown before the first difference."""

_LIBRARY: Final = (f"{Path(__file__).parents[1]}{os.sep}", "<frozen ", "<attrs ")


@frozen
class Replayed:
    """A finished replay.

    Attributes:
        entries: the kind and command of each entry that the report names, by index.
    """

    source: Source
    options: ReplayOptions
    report: Report
    entries: dict[int, dict[str, object]]

    @classmethod
    def of(cls, source: Source, options: ReplayOptions, report: Report) -> Replayed:
        """Read the entries that the report names; the log must still be open."""
        named = [each.index for each in report.first_differences() if each.is_exact]
        if report.failed_index is not None:
            named.append(report.failed_index)
        return cls(source, options, report, {index: _entry(source, index) for index in named})

    def show(self, as_json: bool, with_traceback: bool) -> None:
        """Print the report; raise `ClickException` with the verdict if the replay did not pass."""
        report = self.report
        if as_json:
            click.echo(to_json(self._facts(), indent=2))
        else:
            # With a query, standard output has nothing but the answer.
            for line in self._lines():
                click.echo(printable(line), err=self.options.query is not None)
            if report.answer is not None and not report.answer[0]:
                click.echo(to_json(_value(report.answer[1])))
        for error in self._exceptions() if with_traceback else ():
            print_traceback(error)
        if report.failure is not None and isinstance(report.failure.__cause__, SwitchFailed):
            raise click.ClickException(_text(report.failure))
        if report.failure is not None:
            raise click.ClickException(
                f"a node that ran this code on this range would stop: {_text(report.failure)}"
            )
        if differences := report.first_differences():
            if differences[0].source == "restore":
                raise click.ClickException(f"a snapshot loses data of {differences[0].parts[0]}")
            raise click.ClickException(f"the replay differs at entry {differences[0].index}")
        if report.answer is not None and report.answer[0]:
            raise BadInput(f"--query: {_shown(report.answer)}")
        if self.options.recording and not (report.compared or report.compared_states):
            raise BadInput(
                f"nothing could be compared with {self.options.recording.path}: the replay has no "
                "result or state in common with that recording"
            )

    @property
    def _writer(self) -> RecordingWriter | None:
        writer = self.options.writer
        return writer if writer is not None and writer.is_committed else None

    def _exceptions(self) -> list[BaseException]:
        report = self.report
        found = [report.first_exception[1] if report.first_exception else None]
        found += [each.raised for each in report.first_differences()]
        found += [report.failure, report.query_exception]
        return list({id(each): each for each in found if each is not None}.values())

    def _facts(self) -> dict[str, object]:
        report, source, writer = self.report, self.source, self._writer
        identity, failed = source.log.summary.identity, report.failed_index
        return {
            "verdict": "failed" if report.failure else "different" if report.differences else "ok",
            "server_id": identity.server_id,
            "cluster_id": identity.cluster_id,
            "snapshot_index": source.snapshot_index,
            "last_index": report.last_index,
            "committed_index": source.committed_index,
            "digest": None if report.failure else report.digest,
            "commands": report.commands,
            "refused": report.refused,
            "exceptions": report.exceptions,
            "compared": report.compared,
            "compared_states": report.compared_states,
            "compared_snapshots": report.compared_snapshots,
            "differing_results": report.differing_results,
            "differences": [self._difference_facts(each) for each in report.first_differences()],
            "failure": report.failure
            and {
                "index": failed,
                "command": self.entries[failed]["command"] if failed else None,
                "error": _text(report.failure),
            },
            "answer": _outcome_facts(report.answer),
            "recording": writer and {"file": writer.path, "encrypted": writer.is_encrypted},
            "notes": report.notes,
        }

    def _difference_facts(self, found: Difference) -> dict[str, object]:
        return {
            "kind": found.kind,
            "source": found.source,
            "index": found.index,
            "equal_index": found.equal_index,
            "command": self.entries[found.index]["command"] if found.is_exact else None,
            "recorded": _outcome_facts(found.recorded),
            "replayed": _outcome_facts(found.replayed),
            "parts": found.parts,
        }

    def _lines(self) -> Iterator[str]:
        report, writer = self.report, self._writer
        yield from self._summary()
        for note in report.notes:
            yield from note.split("\n")
        if writer is not None:
            yield f"Recorded in {writer.path}{', encrypted' if writer.is_encrypted else ''}."
        # The notes explain a difference after a restore.
        for difference in (it for it in report.first_differences() if it.source != "restore"):
            yield from self._difference_lines(difference)
        if not report.differences:
            yield from self._agreements()
        if report.failure is not None:
            yield from self._failure_lines()

    def _summary(self) -> Iterator[str]:
        report, source = self.report, self.source
        id, start, last = (
            source.log.summary.identity.server_id,
            source.snapshot_index,
            report.last_index,
        )
        if last > start:
            origin = f" after the snapshot at entry {start}" if start else ""
            counts = f": {_count(report.commands, 'command')}, {report.refused} refused"
            counts = "" if report.has_rows else counts
            yield f"Replayed {_entries(start + 1, last)} of {id}{origin}{counts}."
        elif report.failure is None:
            origin = f"the snapshot at entry {start}" if start else "the initial state"
            yield f"Replayed no entry of {id}: this is {origin}."
        if report.failure is None:
            yield f"The digest at entry {last} is {report.digest}."
        if last > source.committed_index:
            yield f"{_entries(source.committed_index + 1, last).capitalize()} may not be committed."
        if report.first_exception is not None:
            index, error = report.first_exception
            yield (
                f"{_count(report.exceptions, 'command')} raised an exception, first at entry "
                f"{index}: {class_name(error)} in {_location(error)}."
            )

    def _agreements(self) -> Iterator[str]:
        report, recording = self.report, self.options.recording
        for index in report.compared_snapshots:
            yield f"The replay agrees with the node's snapshot at entry {index}."
        if report.is_restored_whole:
            yield "A snapshot of the last state restores all its attributes."
        if recording is not None and report.compared:
            entries = _entries(*report.compared)
            yield f"The results of {entries} are the same as in {recording.path}."
        if recording is not None and report.equal_state_index is not None:
            yield f"The state after entry {report.equal_state_index} is the same too."

    def _difference_lines(self, found: Difference) -> Iterator[str]:
        other = "the recording" if found.source == "recording" else f"the node's {found.source}"
        if found.recorded is not None and found.replayed is not None:
            count = self.report.differing_results
            more = f"; {count} results differ in all" if count > 1 else ""
            yield f"The result of entry {found.index} differs from {other}{more}."
            yield self._entry_line(found.index)
            recorded, replayed = _contrasted(found.recorded, found.replayed)
            yield f"  recorded  {recorded}"
            yield f"  replayed  {replayed}"
            return
        if found.kind == "digest":
            yield f"The digest of results and effects at entry {found.index} differs from {other}."
        else:
            parts = (
                ", ".join(found.parts) or "the bytes of snapshot(); --state-every 0 ignores them"
            )
            yield f"The state after entry {found.index} differs from {other}."
            yield f"  in        {parts}"
        if found.is_exact:
            yield self._entry_line(found.index)
        elif found.equal_index is None:
            yield "  The cause is at or before this entry, where the comparison begins."
        else:
            first = found.equal_index + 1
            finer = f" --from {first} --to {found.index} --state-every 1" * (found.kind == "state")
            yield (
                f"  The cause is among {_entries(first, found.index)}. To find it, compare with a "
                f"recording of the other code or node{finer and ', made with'}{finer}."
            )

    def _failure_lines(self) -> Iterator[str]:
        failed, newest = self.report.failed_index, self.source.log.summary.snapshot_index
        if failed is None:
            return
        yield f"The replay stopped at entry {failed}."
        yield self._entry_line(failed)
        if failed <= newest:
            yield (
                "The node itself starts after this entry; so does a replay with --from "
                f"{newest + 1}."
            )

    def _entry_line(self, index: int) -> str:
        entry = self.entries[index]
        if str(entry["kind"]).endswith("command"):
            return f"  command   {_cut(to_json(entry['command']))}"
        detail = "" if entry["command"] is None else f" {to_json(entry['command'])}"
        return f"  entry     {entry['kind']}{_cut(detail)}"


def print_traceback(error: BaseException) -> None:
    """Print the frames of the application's own code in `error`, or in its cause."""
    cause: BaseException | None = error
    while cause is not None:
        frames = traceback.extract_tb(cause.__traceback__)
        own = [each for each in frames if not _is_library(each.filename)]
        if own or isinstance(cause, SyntaxError):
            text = "".join([*traceback.format_list(own), *traceback.format_exception_only(cause)])
            for line in ["Traceback (most recent call last):", *text.splitlines()]:
                click.echo(printable(line), err=True)
            return
        cause = cause.__cause__


def _location(error: BaseException) -> str:
    """Return file:line of the application's innermost frame in `error`, or else of the last one."""
    frames = traceback.extract_tb(error.__traceback__)
    frame = next((each for each in frames[::-1] if not _is_library(each.filename)), frames[-1])
    return f"{frame.filename}:{frame.lineno}"


def _is_library(filename: str) -> bool:
    return filename.startswith(_LIBRARY) or Path(filename).parent.name == "importlib"


def _entry(source: Source, index: int) -> dict[str, object]:
    (record,) = source.log.records(index, index + 1)
    try:
        return entry_of(record, PLAIN)
    except (BadCommand, ValueError):
        kind = "command" if record.kind in (Kind.COMMAND, Kind.SESSION_COMMAND) else record.kind
        return {"kind": kind, "command": record.payload}


def _value(content: bytes) -> Any:
    try:
        return msgspec.msgpack.decode(content)
    except UNREADABLE:
        return content


def _outcome_facts(outcome: Result | None) -> dict[str, object] | None:
    if outcome is None:
        return None
    code, value = outcome[0], _value(outcome[1])
    return {"error": code, "facts": value} if code else {"result": value}


def _shown(outcome: Result) -> str:
    code, value = outcome[0], _value(outcome[1])
    return str(from_wire(code, value)) if code and isinstance(value, dict) else to_json(value)


def _contrasted(one: Result, other: Result) -> tuple[str, str]:
    """Format two outcomes so that the strings show where they differ."""
    left, right = _shown(one), _shown(other)
    if left == right:
        # JSON shows bytes as text.
        left, right = (f"{code} {_value(content)!r}".lstrip() for code, content in (one, other))
    same = sum(1 for _ in takewhile(bool, map(eq, left, right)))
    if same > SHOWN - CONTEXT:
        left, right = (f"...{each[same - CONTEXT :]}" for each in (left, right))
    return _cut(left), _cut(right)


def _cut(text: str) -> str:
    return text if len(text) <= SHOWN else f"{text[:SHOWN]}..."


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def _entries(first: int, last: int) -> str:
    return f"entry {first}" if first == last else f"entries {first} to {last}"


def _text(failure: Exception) -> str:
    if isinstance(failure, RaftError):
        return "; ".join(map(str, failure.args)) or str(failure)
    return f"{class_name(failure)} in {_location(failure)}"
