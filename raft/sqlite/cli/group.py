"""The command group `raft sql`, whose default subcommand is `run`."""

from __future__ import annotations

import click

from raft.sqlite.cli.dump import dump
from raft.sqlite.cli.load import load
from raft.sqlite.cli.run import run


class _RunByDefault(click.Group):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        is_named = not args or args[0] in (*self.commands, *ctx.help_option_names)
        is_default = not is_named and not ctx.resilient_parsing
        return super().parse_args(ctx, ["run", *args] if is_default else args)


@click.group(cls=_RunByDefault, commands=[run, load, dump])
def sql() -> None:
    """Query, load and dump the replicated SQLite database.

    `raft sql STATEMENT` is short for `raft sql run STATEMENT`.
    """
