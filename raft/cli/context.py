"""raft context: give a cluster's options once, under a name."""

from __future__ import annotations

import os
from typing import Any

import click
import msgspec

from raft.cli.cluster_options import (
    Cluster,
    context_names,
    json_option,
    reach_options,
    take_options,
)
from raft.cli.contexts import Reach, contexts_path, read_contexts
from raft.cli.json_output import tell, to_json
from raft.cli.tables import print_table
from raft.transport.endpoints import readable


@click.group()
def context() -> None:
    """Keep the options of each cluster under a name.

    Commands use the current context unless --config or --context names another cluster. Options
    and variables of the environment replace single settings of it. The file is
    ~/.config/raft/contexts.toml, or $RAFT_CONTEXTS_FILE.
    """


@context.command("set")
@click.argument("name")
@reach_options()
@json_option
def set_(name: str, as_json: bool, **given: Any) -> None:
    """Save the options as the context NAME, in place of all that it had."""
    if not name.strip() or not name.isprintable():
        raise click.UsageError(f"{name!r} is no name; write a word, such as prod")
    given = take_options(given)
    if not given["endpoints"] and not given["config"]:
        raise click.UsageError("name the cluster by --endpoint or --config")
    cluster = Cluster.chosen(**given | {"context": ""})
    # A wrong address or file is told here, not by every later command.
    cluster.blocking().close()
    tls, token_file = cluster.tls, given["tls_token_file"]
    found = read_contexts()
    found.contexts[name] = Reach(
        cluster.endpoints,
        given["timeout_seconds"],
        cluster.allow_plaintext,
        *((tls.certificate, tls.key, tls.authorities) if tls else ("", "", "")),
        token_file=os.path.abspath(token_file) if token_file else "",
    )
    found.save()
    said = f"Saved the context {name} in {contexts_path()}: {' '.join(cluster.endpoints)}"
    tell(as_json, said, context=name)


@context.command()
@click.argument("name", required=False, shell_complete=context_names)
@click.option("--none", is_flag=True, help="Use no context.")
@json_option
def use(name: str | None, none: bool, as_json: bool) -> None:
    """Let all commands use the context NAME."""
    if bool(name) == none:
        raise click.UsageError("give NAME or --none")
    found = read_contexts()
    if name:
        found.named(name)
    found.current = name or ""
    found.save()
    used = f"the context {name}" if name else "no context"
    tell(as_json, f"Commands use {used}.", current=name)
    for variable in ("RAFT_ENDPOINTS", "RAFT_CONFIG", "RAFT_CONTEXT"):
        if os.environ.get(variable) not in (None, "", name):
            click.echo(f"But {variable} is set, and goes before a context; unset it.", err=True)


@context.command("list")
@json_option
def list_(as_json: bool) -> None:
    """List the contexts."""
    found = read_contexts()
    if as_json:
        whole = {name: msgspec.structs.asdict(each) for name, each in found.contexts.items()}
        click.echo(to_json({"current": found.current or None, "contexts": whole}, indent=2))
        return
    rows = [
        (name, "yes" if name == found.current else "", " ".join(map(readable, each.endpoints)))
        for name, each in found.contexts.items()
    ]
    print_table(("context", "current", "endpoints"), rows)


@context.command()
@click.argument("name", shell_complete=context_names)
@json_option
def delete(name: str, as_json: bool) -> None:
    """Forget the context NAME; its cluster is not touched."""
    found = read_contexts()
    found.named(name)
    del found.contexts[name]
    found.current = "" if found.current == name else found.current
    found.save()
    tell(as_json, f"Deleted the context {name}.", context=name)
