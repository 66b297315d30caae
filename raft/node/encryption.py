"""Keeps a node with encryption keys from leaving data in plain text."""

from __future__ import annotations

from twisted.logger import Logger

from raft.errors import BadConfiguration, RaftError, cause_of
from raft.node.settings import NodeSettings
from raft.storage.directory import rewriting
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.files import failure, keys_of

_log = Logger()


def check_volume(settings: NodeSettings, is_on_disk: bool) -> None:
    """Raise `BadConfiguration` if the keys may be expected to cover a state machine's files."""
    if is_on_disk and settings.keys.writing_id and not settings.volume_is_encrypted:
        raise BadConfiguration(
            "the keys do not encrypt the state machine's own files; put those on an encrypted "
            "volume, and set volume_is_encrypted = true in [encryption] or NodeSettings. Remove "
            "it again before a rollback to txraft 0.10.0"
        )


def encrypt_files(directory: DataDirectory) -> list[str]:
    """Encrypt the log and snapshots, before they are opened; return the paths that stay plain.

    A failure does not stop the node, whose absence could cost the cluster its majority.
    """
    files, path = directory.files, directory.path
    if not keys_of(files).writing_id:
        return []
    try:
        # A repair sets damaged files aside, and those cannot be rewritten.
        if any(".damaged-" not in each for each in rewriting.plain_names(files, path)):
            _log.info("Encrypting the log and the snapshots in {path}", path=path)
            try:
                rewriting.rewrite(files, path, int(directory.identity.incarnation, 16))
            except (RaftError, OSError) as error:
                _log.warn("Some files stay in plain text: {cause}", cause=cause_of(error))
                # The segments must be all old or all new.
                rewriting.finish(files, path)
        return [f"{path}/{each}" for each in rewriting.plain_names(files, path)]
    except OSError as error:
        raise failure(path, error, "encrypting the log") from error
