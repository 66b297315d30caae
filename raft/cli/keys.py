"""raft keys: the keys that encrypt a node's log and snapshots."""

from __future__ import annotations

import secrets
from pathlib import Path

import click

from raft.cli.certs import unused, without_dash
from raft.cli.cluster_options import NODE_FILE, json_option
from raft.cli.json_output import print_result
from raft.cli.progress import progress
from raft.config import read_config
from raft.security.keys import KEY_BYTES, Keyring, key_id
from raft.security.private_files import read_guarded, write_private
from raft.storage.directory import rewriting
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.files import RealFiles, failure


@click.group()
def keys() -> None:
    """Create and rotate the keys that encrypt logs, snapshots and backups."""


@keys.command()
@click.argument(
    "file",
    type=click.Path(path_type=Path, dir_okay=False, resolve_path=True),
    callback=without_dash,
)
@json_option
def new(file: Path, as_json: bool) -> None:
    """Add a new key at the top of FILE; previous keys stay below it.

    After its next restart, a node encrypts new log segments and snapshots with the new key.
    """
    old = b""
    if file.exists():
        # Parsing raises an error if this is not a key file, so that no other file is overwritten.
        Keyring.from_file(file)
        old = read_guarded(file, secret=True).removeprefix(b"\xef\xbb\xbf")
    else:
        unused(file)
    id = key_id(key := secrets.token_bytes(KEY_BYTES))
    write_private(file, f"{key.hex()}  # {id}\n".encode() + old)
    message = (
        f"Wrote the key {id} into {file}. Keep a copy: without the key, the encrypted data cannot "
        "be read."
    )
    print_result(as_json, message, file=str(file), key_id=id)


@keys.command()
@click.option(
    "-c", "--config", type=NODE_FILE, required=True, help="The stopped node's configuration file."
)
@json_option
def rewrite(config: Path, as_json: bool) -> None:
    """Rewrite a stopped node's log and snapshots with its current [encryption] settings.

    Afterwards the node needs no previous key. The command needs disk space for a second copy, and
    can safely be interrupted.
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
    message = f"Rewrote {count} files " + (f"with the key {id}." if id else "without encryption.")
    if left:
        message += (
            f" These damaged files, which a repair set aside, were not rewritten: {', '.join(left)}"
        )
    print_result(as_json, message, count=count, key_id=id, unchanged=left)
