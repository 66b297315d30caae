"""Shell commands that run this installation's programs, for people to copy."""

from __future__ import annotations

import shlex
import shutil
import sys
from pathlib import Path


def shell_word(program: str) -> str:
    """Return the shell word that runs this installation's `program`: its name or its full path.

    pipx and `uv tool` put only `raft` on the PATH. Outside a virtual environment, a program need
    not be beside the interpreter, and then only its name is known.
    """
    mine, found = Path(sys.executable).parent / program, shutil.which(program)
    if not mine.is_file() or (found and mine.samefile(found)):
        return program
    return shlex.quote(str(mine))


def start_command(config: Path) -> str:
    """Return the command that runs the node of the file `config` in the foreground."""
    return f"{shell_word('twistd')} -n --pidfile= raft --config {shlex.quote(str(config))}"
