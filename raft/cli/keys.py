"""raft keys: the keys that encrypt a node's log and snapshots."""

from __future__ import annotations

import secrets
from pathlib import Path

import click

from raft.cli.certs import unused
from raft.cli.cluster_options import NODE_FILE, json_option
from raft.cli.json_output import tell
from raft.cli.progress import progress
from raft.config import read_config
from raft.security.keys import KEY_BYTES, Keyring, key_id
from raft.security.private_files import read_guarded, write_private
from raft.storage.directory import rewriting
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.files import RealFiles, failure


@click.group()
def keys() -> None:
    """Make and change the keys that encrypt log, snapshots and backups."""


@keys.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False, resolve_path=True))
@json_option
def new(file: Path, as_json: bool) -> None:
    """Put a new key at the top of FILE; former keys stay below it.

    From its next start on, a node writes new segments and snapshots with it.
    """
    former = b""
    if file.exists():
        # Any other file must stay as it is.
        Keyring.from_file(file)
        former = read_guarded(file, secret=True).removeprefix(b"\xef\xbb\xbf")
    else:
        unused(file)
    id = key_id(key := secrets.token_bytes(KEY_BYTES))
    write_private(file, f"{key.hex()}  # {id}\n".encode() + former)
    said = f"Wrote the key {id} into {file}. Keep a copy: without it the data is lost."
    tell(as_json, said, file=str(file), key_id=id)


@keys.command()
@click.option("-c", "--config", type=NODE_FILE, required=True, help="The stopped node's file.")
@json_option
def rewrite(config: Path, as_json: bool) -> None:
    """Write a stopped node's log and snapshots again, as [encryption] says.

    After it they need no former key. It needs space for a second copy, and may be interrupted.
    """
    node = read_config(config)
    files = RealFiles(node.read_keys())
    directory = DataDirectory.claim(str(node.node.data_directory), files)
    try:
        with progress("Rewriting"):
            owner = int(directory.identity.incarnation, 16)
            count = rewriting.rewrite(files, directory.path, owner)
    except OSError as error:
        raise failure(directory.path, error, "rewriting the log") from error
    finally:
        directory.release()
    id = files.keyring.writing_id
    left = [name for name in files.names(directory.path) if ".damaged-" in name]
    said = f"Rewrote {count} files " + (f"with the key {id}." if id else "without encryption.")
    if left:
        said += f" A repair has set these aside, and they stay as they are: {', '.join(left)}"
    tell(as_json, said, count=count, key_id=id, unchanged=left)
