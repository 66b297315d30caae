"""The contexts file, which stores named connection settings and the current context's name."""

from __future__ import annotations

import json
import os
import re
from pathlib import Path
from typing import Annotated, Final

import msgspec

from raft.errors import BadConfiguration
from raft.security.private_files import read_guarded, write_private
from raft.text_files import decode_text

FILE_VARIABLE: Final = "RAFT_CONTEXTS_FILE"
PATHS: Final = ("certificate", "key", "authorities", "token_file")


class Reach(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The connection settings of one context. Each field supplies the option of that name."""

    endpoints: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
    timeout: Annotated[float, msgspec.Meta(gt=0, le=3600)] | None = None
    allow_plaintext: bool = False
    certificate: str = ""
    key: str = ""
    authorities: str = ""
    token_file: str = ""


class Contexts(msgspec.Struct, forbid_unknown_fields=True):
    """The contents of the contexts file."""

    current: str = ""
    contexts: dict[str, Reach] = {}

    def named(self, name: str) -> Reach:
        """Return the context `name` with absolute paths, or raise `BadConfiguration`."""
        if name not in self.contexts:
            known = (
                f"choose from {', '.join(self.contexts)}" if self.contexts else "none is defined"
            )
            raise BadConfiguration(
                f"{contexts_path()}: no context is called {name!r}; {known}; `raft context set` "
                "creates one"
            )
        found, here = self.contexts[name], contexts_path().parent
        files = {key: os.path.expanduser(getattr(found, key)) for key in PATHS}
        return msgspec.structs.replace(
            found, **{key: str(here / path) for key, path in files.items() if path}
        )

    def save(self) -> None:
        """Write the contexts to the file, replacing its contents."""
        lines = [f"current = {_toml(self.current)}"]
        for name, reach in self.contexts.items():
            shown = name if re.fullmatch(r"[\w-]+", name, re.ASCII) else _toml(name)
            lines += ["", f"[contexts.{shown}]"]
            lines += [f"{key} = {_toml(each)}" for key, each in msgspec.to_builtins(reach).items()]
        path = contexts_path().resolve()
        path.parent.mkdir(parents=True, exist_ok=True)
        write_private(path, "\n".join([*lines, ""]).encode())


def contexts_path() -> Path:
    """Return the path of the contexts file, which may not exist yet."""
    home = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return Path(os.environ.get(FILE_VARIABLE) or f"{home}/raft/contexts.toml").absolute()


def read_contexts() -> Contexts:
    """Read the contexts file if it exists; raise `BadConfiguration` if it is invalid."""
    path = contexts_path()
    if not os.path.exists(path):
        return Contexts()
    try:
        return msgspec.toml.decode(decode_text(read_guarded(path, secret=False)), type=Contexts)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise BadConfiguration(
            f"{path}: {error}; correct it, or remove the file and run `raft context set`"
        ) from error


def _toml(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)
