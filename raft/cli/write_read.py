"""raft write and raft read: send JSON commands and queries to any state machine."""

from __future__ import annotations

import sys
from typing import Any

import click

from raft.blocking import BlockingClient
from raft.cli.cluster_options import Cluster, cluster_options, consistency_options
from raft.cli.json_output import from_json
from raft.cli.key_machines import usage_of
from raft.cli.kv import KeyValueTarget
from raft.cli.kv_transfer import has_keys
from raft.codec import LIMIT_OF_NODES, PLAIN
from raft.errors import RaftError
from raft.machines.json_places import with_place
from raft.text_files import decode_text

LIMIT_BYTES = 64 << 20
"""The maximum size of standard input, which is more than any node accepts."""


@click.command()
@click.argument("command")
@cluster_options
def write(cluster: Cluster, command: str, **_: bool) -> int:
    """Send COMMAND, a JSON value, to the state machine, and print its result as JSON.

    If COMMAND is -, it is read from standard input. Commands depend on the state machine: ["set",
    "a", 1] is for the key-value store, and ["execute", "DELETE FROM t"] for the SQLite database. If
    the command is refused, the reason is printed to standard error and the exit code is 1.
    """
    context = KeyValueTarget(cluster, as_json=True)
    value = context.value(text_of(command), "COMMAND")
    with context.connect() as client:
        click.echo(context.text(client.write(_with_place(client, value))))
        return 0


@click.command()
@click.argument("query")
@consistency_options()
@cluster_options
def read(
    cluster: Cluster, query: str, consistency: str | None, max_age: float | None, **_: bool
) -> int:
    """Send QUERY, a JSON value, to the state machine, and print its result as JSON.

    If QUERY is -, it is read from standard input. A query never changes the state.
    """
    context = KeyValueTarget(cluster, as_json=True)
    value = context.value(text_of(query), "QUERY")
    with context.connect() as client:
        value = _with_place(client, value)
        answer = client.read(value, consistency=consistency or "", max_age=max_age)
        text = context.text(answer)
        match value:
            # A script may write these answers back.
            case ["get" | "scan" as verb, str(), *_] if from_json(text) != answer and has_keys(
                client
            ):
                raise click.ClickException(
                    "the answer has what JSON lacks, such as bytes, a timestamp or a key that is "
                    f"no string; use `raft kv {verb} --json`"
                )
        click.echo(text)
        return 0


def _with_place(client: BlockingClient, request: Any) -> Any:
    """Convert the place in a request of coordination from base64, as the JSON API does."""
    try:
        encoded = PLAIN.encode(request)
    except RaftError:
        # The client may allow more, and otherwise says why it cannot send this.
        return request
    converted = with_place(encoded)
    is_meant = converted != encoded and usage_of(client) is not None
    return PLAIN.decode_trusted(converted) if is_meant else request


def text_of(argument: str) -> str:
    """Return `argument`, or the text of standard input if `argument` is `-`."""
    if argument != "-":
        return argument
    content = sys.stdin.buffer.read(LIMIT_BYTES + 1)
    if len(content) > LIMIT_BYTES:
        raise click.UsageError(
            f"standard input holds more than {LIMIT_BYTES} bytes; {LIMIT_OF_NODES}"
        )
    try:
        return decode_text(content, newline="")
    except UnicodeDecodeError as error:
        raise click.UsageError(
            f"standard input: byte {error.start} is not {error.encoding.upper()}"
        ) from error
