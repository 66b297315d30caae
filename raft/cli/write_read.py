"""raft write and raft read: any machine's commands and queries from the command line, as JSON."""

from __future__ import annotations

import sys

import click

from raft.cli.cluster_options import Cluster, cluster_options
from raft.cli.kv import Context
from raft.interfaces import CONSISTENCIES

LIMIT_BYTES = 64 << 20
"""How much of standard input is read: more than any node takes."""


@click.command()
@click.argument("command")
@cluster_options
def write(cluster: Cluster, command: str, **_: bool) -> int:
    """Let the state machine apply COMMAND, any JSON, and print its result as JSON.

    A COMMAND of - is read from standard input. Commands depend on the state machine: ["set", "a",
    1] is for the key-value store, ["execute", "DELETE FROM t"] for the SQLite database. A refusal
    is one line on standard error, and the exit code 1.
    """
    context = Context(cluster, as_json=True)
    value = context.value(text_of(command), "COMMAND")
    with context.connect() as client:
        click.echo(context.text(client.write(value)))
        return 0


@click.command()
@click.argument("query")
@click.option(
    "--consistency",
    type=click.Choice(CONSISTENCIES),
    help="How current the state must be; linearizable by default.",
)
@click.option(
    "--max-age", type=float, metavar="SECONDS", help="The largest age in seconds, for bounded."
)
@cluster_options
def read(
    cluster: Cluster, query: str, consistency: str | None, max_age: float | None, **_: bool
) -> int:
    """Ask the state machine QUERY, any JSON, and print its answer as JSON.

    A QUERY of - is read from standard input. It changes nothing.
    """
    context = Context(cluster, as_json=True)
    value = context.value(text_of(query), "QUERY")
    with context.connect() as client:
        answer = client.read(value, consistency=consistency or "", max_age=max_age)
        click.echo(context.text(answer))
        return 0


def text_of(argument: str) -> str:
    """Return the argument, or what standard input holds in its place."""
    if argument != "-":
        return argument
    from raft.config.text_files import decode_text

    content = sys.stdin.buffer.read(LIMIT_BYTES + 1)
    if len(content) > LIMIT_BYTES:
        raise click.UsageError(f"standard input holds more than {LIMIT_BYTES} bytes")
    try:
        return decode_text(content)
    except UnicodeDecodeError as error:
        raise click.UsageError(
            f"standard input: byte {error.start} is not {error.encoding.upper()}"
        ) from error
