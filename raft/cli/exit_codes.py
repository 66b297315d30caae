"""Exit codes of commands that use 1 and 2 for a verdict, and therefore 3 for invalid input."""

from __future__ import annotations

import click

BAD_INPUT = 3


class BadInput(click.ClickException):
    """The input to be checked, or the command line, is invalid."""

    exit_code = BAD_INPUT


class _BadCommandLine(click.UsageError):
    """A usage error that exits with 3, because click's usual code 2 is a verdict here."""

    exit_code = BAD_INPUT


class VerdictCommand(click.Command):
    """A command whose exit code is a verdict. Usage errors exit with `BAD_INPUT`, not 2."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the command line, and make a usage error exit with 3 instead of 2."""
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            raise _BadCommandLine(error.format_message(), error.ctx) from None
