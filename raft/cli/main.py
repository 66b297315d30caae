"""The `raft` command itself: the list of subcommands, and how errors reach the user.

Exit codes: 0 done, 1 the operation failed, 2 the command line is wrong, 130 interrupted. An
error is one line on standard error that begins with `raft:`.
"""

from __future__ import annotations

import gc
import importlib
import io
import os
import sys
from collections.abc import Mapping, Sequence

import click
from click.shell_completion import CompletionItem

from raft.cli.examples import add_examples
from raft.cli.tables import harmless
from raft.errors import InvariantViolated, RaftError
from raft.release import VERSION

DONE, FAILED, INTERRUPTED = 0, 1, 130

COMMANDS: Mapping[str, tuple[str, str]] = {
    "init": ("raft.cli.init:init", "Write the configuration files of a new cluster."),
    "certs": ("raft.cli.certs:certs", "Make, renew and explain certificates and tokens."),
    "keys": ("raft.cli.keys:keys", "Make and change the keys that encrypt a node's data."),
    "context": ("raft.cli.context:context", "Keep the options of each cluster under a name."),
    "status": ("raft.cli.status:status", "Show the leader, and how far each node has come."),
    "member": ("raft.cli.member:member", "Show and change the members of the cluster."),
    "members": ("raft.cli.member:members", "List the members, as `member list` does."),
    "join": ("raft.cli.member:join", "Let a new node join a running cluster."),
    "transfer": ("raft.cli.nodes:transfer", "Hand the leadership to another node."),
    "snapshot": ("raft.cli.nodes:snapshot", "Let nodes take a snapshot."),
    "version": ("raft.cli.nodes:version", "Show the release of each node."),
    "upgrade": ("raft.cli.upgrade:upgrade", "Finalize an upgrade, which ends the way back."),
    "backup": ("raft.cli.backup:backup", "Save the state of a running cluster to a file."),
    "restore": ("raft.cli.backup:restore", "Replace the state of a running cluster by a backup."),
    "recover": ("raft.cli.recover:recover", "Let one survivor go on after a lost majority."),
    "skip": ("raft.cli.skip:skip", "Skip a command at which all servers stop."),
    "log": ("raft.cli.log:log", "Look into the data directory of a stopped node."),
    "replay": ("raft.cli.replay:replay", "Run a stopped node's log through the installed code."),
    "kv": ("raft.cli.kv:kv", "Read and write the built-in key-value store."),
    "sql": ("raft.cli.sql.group:sql", "Query, load and dump the replicated SQLite database."),
    "lock": ("raft.cli.lock:lock", "Run a command while holding a lock."),
    "watch": ("raft.cli.coordination:watch", "Print each change of a key or directory."),
    "coordination": ("raft.cli.coordination:coordination", "List leases, locks, queues, timers."),
    "timers": ("raft.cli.timers:timers", "List, cancel and resume the timers of a class."),
    "write": ("raft.cli.write_read:write", "Send any state machine a command, as JSON."),
    "read": ("raft.cli.write_read:read", "Send any state machine a query, as JSON."),
    "demo": ("raft.cli.demo:demo", "Run a cluster in this terminal and lose a leader."),
    "check": ("raft.cli.check:check_", "Judge whether a history is linearizable."),
    "chaos": ("raft.cli.chaos:chaos", "Test a new cluster under faults."),
    "bench": ("raft.cli.bench:bench", "Measure a cluster's writes and reads."),
    "completion": ("raft.cli.completion:completion", "Let bash, zsh or fish complete commands."),
}
"""Each subcommand: where it is, and its line in `raft --help`.

The line stands here so that help imports none of them: some import Twisted, which takes longer
than everything else together.
"""


class LazyGroup(click.Group):
    """A group that imports a subcommand when it is asked for."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the subcommands in the order in which a newcomer needs them."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import the subcommand, or return None if there is none of that name."""
        if cmd_name not in COMMANDS:
            return None
        module, _, name = COMMANDS[cmd_name][0].partition(":")
        command = getattr(importlib.import_module(module), name)
        if not isinstance(command, click.Command):
            raise InvariantViolated(f"{module}:{name} is no command")
        add_examples(command, f"raft {cmd_name}")
        for each in getattr(command, "commands", {}).values():
            # click wraps a summary that it is given, and cuts off one that it derives.
            each.short_help = each.get_short_help_str(limit=sys.maxsize)
        return command

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Offer the subcommands without importing them."""
        names = [name for name in COMMANDS if name.startswith(incomplete)]
        offered = [CompletionItem(name, help=COMMANDS[name][1]) for name in names]
        return offered + click.Command.shell_complete(self, ctx, incomplete)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of subcommands without importing them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, line) for name, (_, line) in COMMANDS.items()])


@click.group(
    cls=LazyGroup,
    epilog="\b\nExamples:\n  raft demo\n  raft init orders\n  raft status --help",
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(VERSION, prog_name="raft")
def raft() -> None:
    """A replicated state machine: write files, look at a cluster, use it.

    A node itself is run by `twistd raft --config node.toml`.
    """


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command line and exit with its code."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # What a terminal's encoding does not have is still told.
            stream.reconfigure(errors="backslashreplace")
    code = run(arguments)
    # Else the interpreter searches all modules for garbage, only to end afterwards.
    gc.freeze()
    sys.exit(code)


def run(arguments: Sequence[str] | None = None) -> int:
    """Run the command line `arguments` (by default the process's) and return its exit code."""
    try:
        code = raft.main(args=arguments, prog_name="raft", standalone_mode=False)
    except click.UsageError as error:
        if error.format_message().startswith("Usage:"):
            # A group without a subcommand answers with its help.
            click.echo(error.format_message(), err=True)
            return error.exit_code
        where = error.ctx.command_path if error.ctx else "raft"
        return _told(f"{_usage_text(error)} (see {where} --help)", error.exit_code)
    except click.ClickException as error:
        return _told(error.format_message(), error.exit_code)
    except BrokenPipeError:
        # The reader of the output, such as `head`, has seen enough; what is still buffered would
        # raise once more when the interpreter flushes it.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return FAILED
    except (RaftError, OSError) as error:
        return _told(str(error), FAILED)
    except (click.Abort, KeyboardInterrupt):
        return _told("interrupted", INTERRUPTED)
    except Exception as error:
        if os.environ.get("RAFT_TRACEBACK"):
            raise
        return _told(f"unexpected: {error!r}; RAFT_TRACEBACK=1 shows where", FAILED)
    return code if isinstance(code, int) else DONE


def _usage_text(error: click.UsageError) -> str:
    """Return what is wrong with the command line; a value may have been taken for an option."""
    text = error.format_message()
    parameters = error.ctx.command.params if error.ctx else []
    takes_values = any(isinstance(each, click.Argument) for each in parameters)
    if isinstance(error, click.NoSuchOption) and takes_values:
        return f"{text.rstrip('.')}; a value that begins with - goes behind --, after all options"
    return text


def _told(message: str, code: int) -> int:
    click.echo(f"raft: {harmless(' '.join(message.split()))}", err=True)
    return code
