"""raft data: see and correct the tables of a `Durable` class."""

from __future__ import annotations

import functools
import io
import json
import os
import re
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeAlias, cast

import click
import msgspec
from attrs import frozen
from rich.filesize import decimal

from raft.blocking import BlockingClient
from raft.cli.cluster_options import Cluster, cluster_options, take_options
from raft.cli.json_lines import escaped, numbered_lines, object_of, output_file, row_of
from raft.cli.json_output import print_result, to_json, without_doubles
from raft.cli.key_options import key_options
from raft.cli.progress import progress
from raft.cli.tables import print_table, printable
from raft.cli.waiting import waiting
from raft.cli.write_read import text_of
from raft.errors import CommandError, CommandTooLarge, RaftError, Unauthorized, cause_of
from raft.internal_interfaces import NO_CALL
from raft.objects.reserved_names import DATA
from raft.security.keys import Keyring

if TYPE_CHECKING:
    from raft.objects.cli.data_backup import BackupData

LINES: Final = 500
LINES_BYTES: Final = 256 << 10
"""The limits of one request of an import, which the leader checks in a few milliseconds."""
IMPORT_SECONDS: Final = 60.0
ROW_SECONDS: Final = 0.0002
"""The last request of an import may take the first of these, and the second for each row."""

_NEEDS_ADMIN: Final = "the command needs the role admin"
_NOT_DURABLE: Final = "this needs a cluster that runs a Durable class"


def _refuse_constant(text: str) -> NoReturn:
    raise ValueError(f'{text} is not JSON; write null, or the string "nan", "inf" or "-inf"')


_check_json: Final = json.JSONDecoder(
    parse_constant=_refuse_constant, object_pairs_hook=without_doubles
).decode


@click.group()
def data() -> None:
    """See and correct the data of a Durable class.

    Keys and values are JSON, and a string needs no quotes. A change is checked against the class's
    types, is atomic, and is noted in the leader's log without its value. With TLS, all these
    commands require the admin role.
    """


@frozen
class _Requests:
    """Sends the requests of one command; `id` names its export or import."""

    client: BlockingClient
    id: bytes

    def ask(self, *words: object, timeout: float | None = None) -> Any:
        try:
            return self.client.write([DATA, *words], timeout)
        except CommandError as error:
            text = _NOT_DURABLE if error.detail == NO_CALL else printable(error.detail)
            if words[0] in ("set-whole", "import-new") and "does not know the request" in text:
                text += ", or add --replace, which overwrites without a check"
            raise click.ClickException(text) from error
        except Unauthorized as error:
            # A reader is refused before the node sees that a writer would be refused too.
            text = str(error.args[0]).replace("Write needs the role writer", _NEEDS_ADMIN)
            raise Unauthorized(text) from error

    def tables(self) -> Any:
        return self.ask("tables")

    def get(self, name: str, key: str | None) -> Any:
        return self.ask("get", name, key)

    def pages(
        self, name: str, prefix: str | None, is_exact: bool
    ) -> Iterator[tuple[list[bytes], int]]:
        """Yield the lines of the table as it was at the first request, and its number of rows."""
        verb = "export" if is_exact else "rows"
        lines, after, count = self.ask(verb, name, prefix, None, self.id)
        yield lines, count
        while after is not None:
            lines, after, count = self.ask(verb, name, prefix, after, self.id)
            yield lines, count


_Source: TypeAlias = "_Requests | BackupData"


@contextmanager
def _connect(cluster: Cluster, sessions: bool) -> Iterator[_Requests]:
    """Connect. Without a session, no result is written to the replicated log."""
    with cluster.connect(sessions=sessions) as client:
        # Another state machine might stop at these commands.
        status = client.leader_status()
        if status.get("class_version") is None:
            raise click.ClickException(_NOT_DURABLE)
        yield _Requests(client, os.urandom(16))


@contextmanager
def _transfer(cluster: Cluster, sessions: bool) -> Iterator[_Requests]:
    """Connect, and let the leader free the memory of the export or import at the end."""
    with _connect(cluster, sessions) as requests:
        requests.client._excuse_transfers()
        try:
            yield requests
        finally:
            with suppress(RaftError):
                requests.client.write([DATA, "end", requests.id], 1.0)


def _source_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options of a command that only reads, and pass it a cluster's or a backup's rows."""

    @cluster_options
    def from_cluster(cluster: Cluster, **given: Any) -> None:
        with _transfer(cluster, False) as requests:
            function(requests, **given)

    @click.option(
        "--backup",
        type=click.Path(dir_okay=False, exists=True, allow_dash=True),
        help="Read this backup instead of a cluster.",
    )
    @key_options
    def from_backup(backup: str, keys: Keyring, **given: Any) -> None:
        # Imported here so that the commands for a cluster start faster.
        from raft.objects.cli.data_backup import BackupData

        take_options(given)
        function(BackupData(backup, keys), **given)

    @functools.wraps(function)
    def called(**given: Any) -> None:
        if given["backup"] is not None:
            from_backup(**given)
        else:
            unused = {each.name for each in for_backup}
            from_cluster(**{at: each for at, each in given.items() if at not in unused})

    for_backup = vars(from_backup)["__click_params__"]
    vars(called)["__click_params__"] = vars(from_cluster)["__click_params__"] + for_backup
    return called


@data.command()
@_source_options
def tables(source: _Source, as_json: bool) -> None:
    """List the tables and the other fields, with their types and sizes."""
    rows = source.tables()
    if as_json:
        heads = ("name", "type", "rows", "bytes")
        click.echo(to_json([dict(zip(heads, row, strict=True)) for row in rows], indent=2))
    else:
        shown = [[*row[:2], "" if row[2] is None else row[2], decimal(row[3])] for row in rows]
        print_table(("name", "type", "rows", "size"), shown)


@data.command(context_settings={"ignore_unknown_options": True})
@click.argument("name")
@click.argument("key", required=False)
@_source_options
def get(source: _Source, as_json: bool, name: str, key: str | None) -> None:
    """Print the row KEY of the table NAME, or the field NAME."""
    text = source.get(name, key).decode()
    click.echo(escaped(msgspec.json.format(text, indent=2 if as_json else 0)))


class _Set(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take -1e-05 as a word, in which click would find the option -e."""
        # No argument of a process has a NUL.
        marked = [re.sub(r"^(?=-[\d.]+e[-+]?\d+$)", "\0", each) for each in args]
        rest = super().parse_args(ctx, marked)
        ctx.params["words"] = tuple(each.lstrip("\0") for each in ctx.params["words"] or ())
        return rest


@data.command("set", cls=_Set, context_settings={"ignore_unknown_options": True})
@click.argument("name")
@click.argument("words", metavar="[KEY] VALUE", nargs=-1, required=True)
@click.option(
    "--replace", is_flag=True, help="Reset the fields that VALUE omits to their defaults."
)
@cluster_options
def set_(cluster: Cluster, as_json: bool, name: str, words: tuple[str, ...], replace: bool) -> None:
    """Store VALUE as the row KEY of the table NAME, or as the field NAME.

    It replaces the whole row, and is refused if an omitted field would lose its value. If VALUE is
    -, it is read from standard input.
    """
    if len(words) > 2:
        raise click.UsageError("give a key and a value; put JSON in single quotes")
    key, value = words[0] if len(words) == 2 else None, words[-1]
    value = text_of(value).strip() if value == "-" else value.removeprefix("\ufeff")
    if words[-1] == "-" and not value:
        raise click.UsageError("standard input is empty; to store an empty string, give ''")
    try:
        if value.startswith(("{", "[")):
            _check_json(value)
    except (ValueError, RecursionError) as error:
        raise click.ClickException(f"the value is not valid JSON: {error}") from None
    with _connect(cluster, True) as requests:
        requests.ask("set" if replace else "set-whole", name, key, value)
    print_result(as_json, "", name=name, key=key)


@data.command(context_settings={"ignore_unknown_options": True})
@click.argument("name")
@click.argument("key")
@cluster_options
def delete(cluster: Cluster, as_json: bool, name: str, key: str) -> None:
    """Delete the row KEY of the table NAME."""
    with _connect(cluster, True) as requests:
        requests.ask("delete", name, key)
    print_result(as_json, "", name=name, key=key)


_prefix: Final = click.option(
    "--prefix", help="Only the keys that begin with this string, or with these parts of a tuple."
)


@data.command()
@click.argument("name")
@_prefix
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    default=100,
    show_default=True,
    help="Print at most this many rows.",
)
@_source_options
def scan(source: _Source, as_json: bool, name: str, prefix: str | None, limit: int) -> None:
    """Print the first rows of the table NAME, one on each line."""
    lines = (line for page, _ in source.pages(name, prefix, False) for line in page)
    shown = (escaped(msgspec.json.format(it, indent=0).decode()) for it in islice(lines, limit))
    for text in [msgspec.json.format(f"[{','.join(shown)}]")] if as_json else shown:
        click.echo(text)
    if next(lines, None) is not None:
        click.echo("There are more: give --prefix or --limit.", err=True)


@data.command()
@click.argument("name")
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True), default="-")
@_prefix
@_source_options
def export(source: _Source, as_json: bool, name: str, file: str, prefix: str | None) -> None:
    """Export the table NAME as JSON Lines to the new file FILE, or to standard output.

    The rows are those of one moment, while the cluster goes on serving.

    --timeout limits each request, without the time in which its answer is being transferred.
    """
    rows, is_shown = 0, file != "-" or not sys.stdout.isatty()
    with output_file(file) as output:
        pages = source.pages(name, prefix, True)
        lines, count = next(pages)
        with progress("Exporting", None if prefix else count, is_shown, "rows") as done:
            while lines:
                output.write(escaped(b"\n".join([*lines, b""]).decode()).encode())
                done(rows := rows + len(lines))
                lines, _ = next(pages, ([], 0))
    if file != "-":
        line = printable(f"Exported {_counted(rows)} to {file}.")
        print_result(as_json, line, file=file, rows=rows)


@data.command("import")
@click.argument("name")
@click.argument(
    "file", type=click.Path(path_type=Path, dir_okay=False, exists=True, allow_dash=True)
)
@click.option(
    "--key-field",
    "key_fields",
    metavar="FIELD",
    multiple=True,
    help="Each line is a flat object whose key is in this field. Repeat it for a tuple.",
)
@click.option(
    "--keep-existing", is_flag=True, help="Store only the rows whose keys the table lacks."
)
@click.option("--replace", is_flag=True, help="Overwrite the rows that differ from those of FILE.")
@cluster_options
def import_(
    cluster: Cluster,
    as_json: bool,
    name: str,
    file: Path,
    key_fields: tuple[str, ...],
    keep_existing: bool,
    replace: bool,
) -> None:
    """Store the rows of FILE in the table NAME: all of them at once, or none.

    Each line is {"key": KEY, "value": VALUE}. Rows that are not in FILE are kept. A stored row that
    differs needs --replace or --keep-existing. If FILE is -, the lines are read from standard
    input. Other calls wait while the rows are stored, for some seconds if there are a million.

    --timeout limits each request, without the time in which it is being transferred.
    """
    if keep_existing and replace:
        raise click.UsageError("give --keep-existing or --replace, but not both")
    shown = "standard input" if str(file) == "-" else str(file)
    with _transfer(cluster, True) as requests:
        requests.ask("stage", name, requests.id, True, [], *key_fields)
        try:
            with nullcontext(sys.stdin.buffer) if str(file) == "-" else file.open("rb") as source:
                rows = _stage(requests, name, cast("io.BufferedReader", source), key_fields)
        except (click.ClickException, ValueError, RaftError) as error:
            reason = error.message if isinstance(error, click.ClickException) else cause_of(error)
            raise click.ClickException(f"{shown}: {reason}; nothing was imported") from error
        seconds = max(cluster.timeout_seconds, IMPORT_SECONDS + ROW_SECONDS * rows)
        verb = "import-missing" if keep_existing else "import" if replace else "import-new"
        with waiting("the cluster to store the rows", seconds, cluster), progress("Storing"):
            kept = requests.ask(verb, name, requests.id, rows, timeout=seconds) or 0
    line = printable(f"Imported {_counted(rows - kept)} from {shown}.")
    line += f" Kept {_counted(kept)} that the table already had." if kept else ""
    print_result(as_json, line, file=str(file), rows=rows - kept, kept=kept)


def _stage(
    requests: _Requests, name: str, source: io.BufferedReader, key_fields: tuple[str, ...]
) -> int:
    """Let the leader check and keep all rows; return their number."""
    rows, is_file = 0, source.seekable()
    total = os.fstat(source.fileno()).st_size if is_file else None
    bar = progress("Checking", total, unit="" if is_file else "rows")
    with bar as done, closing(_batches(source, key_fields)) as batches:
        for lines in batches:
            try:
                requests.ask("stage", name, requests.id, False, lines, *key_fields)
            except CommandTooLarge as error:
                raise ValueError(f"line {lines[0][0]}: {cause_of(error)}") from error
            rows += len(lines)
            done(source.tell() if is_file else rows)
    return rows


def _check_line(line: str, key_fields: tuple[str, ...]) -> None:
    if not key_fields:
        row_of(line, _check_json, ", or name the key with --key-field")
        return
    found = object_of(line, _check_json, "write each row as an object")
    for name in key_fields:
        if name not in found:
            names = ", ".join(repr(each)[:40] for each in islice(found, 10)) or "nothing"
            raise ValueError(f"the object has {names}, but not the --key-field {name!r}")


def _batches(
    source: io.BufferedReader, key_fields: tuple[str, ...]
) -> Generator[list[tuple[int, str]], None, None]:
    lines: list[tuple[int, str]] = []
    size_bytes = 0
    for number, line in numbered_lines(source):
        try:
            _check_line(line, key_fields)
        except ValueError as error:
            raise ValueError(f"line {number}: {error}") from None
        if lines and (len(lines) == LINES or size_bytes + len(line) > LINES_BYTES):
            yield lines
            lines, size_bytes = [], 0
        lines.append((number, line))
        size_bytes += len(line)
    if lines:
        yield lines


def _counted(rows: int) -> str:
    return f"{rows:,} {'row' if rows == 1 else 'rows'}"
