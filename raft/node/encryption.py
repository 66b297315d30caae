"""Keeps a node with encryption keys, and its cluster, from leaving data in plain text."""

from __future__ import annotations

from typing import Final

from attrs import define
from twisted.logger import Logger

from raft.errors import BadConfiguration, RaftError, cause_of
from raft.node.context import NodeContext
from raft.node.members.bootstrap import has_committed
from raft.node.settings import NodeSettings
from raft.security.keys import key_id
from raft.storage.directory import rewriting
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.files import failure, keys_of
from raft.transport.handshake import Handshake
from raft.transport.peer.network import PeerNetwork
from raft.transport.rejections import Rejection, RejectionKind

_log = Logger()

ON: Final = "on"
OFF: Final = "off"
UNSET: Final = "unset"


def encryption_of(settings: NodeSettings) -> str:
    """Return the value of `encryption` in this node's handshakes."""
    if settings.keys.writing_id:
        return ON
    return UNSET if settings.keys.encrypts else OFF


@define(eq=False)
class ClusterEncryption:
    """Knows which members encrypt, and which keys this node's own files need."""

    context: NodeContext
    network: PeerNetwork
    directory: DataDirectory
    _earlier_files: list[str] | None = None
    """The files with a key that no longer encrypts. No further ones appear while the node runs."""

    def encrypts(self, id: str) -> bool | None:
        """Return whether member `id` encrypts its new files, or None if it has not said so."""
        said = self.context.identity if id == self.context.id else self.network.handshake_of(id)
        return said.encryption == ON if said is not None and said.encryption else None

    def _encrypting_members(self) -> str:
        return ", ".join(filter(self.encrypts, sorted(self.context.server.configuration.ids)))

    def rejection_reason(self, handshake: Handshake) -> Rejection | None:
        """Refuse a new node without keys in a cluster that encrypts, before it gets any entry.

        A node that has data is accepted, because encryption is turned on one node at a time.
        """
        is_joining = handshake.is_new and has_committed(self.context.server)
        if not (is_joining and handshake.encryption == UNSET and self._encrypting_members()):
            return None
        id = handshake.server_id
        return Rejection(
            RejectionKind.UNENCRYPTED,
            f"the cluster encrypts its data, and {id} would store it as plain text; give {id} a "
            "key in [encryption] (raft keys new), and restart it. If you want plain text there, "
            "write encrypt = false in that table, or give it keys=Keyring(encrypts=False)",
        )

    def check_own_backup(self) -> None:
        """Raise `BadConfiguration` if this node would write a plain backup without being asked."""
        if self.context.identity.encryption == UNSET and (others := self._encrypting_members()):
            raise BadConfiguration(
                f"the cluster encrypts its data, and {self.context.id} has no key for this backup; "
                f"give it keys, or take the backup on one of these nodes: {others}"
            )

    def needed_keys(self) -> list[str]:
        """Return the ids of the keys without which this node could not read its files. Blocks."""
        keys, files, path = self.context.settings.keys, self.directory.files, self.directory.path
        found: dict[str, str] = {}
        if keys.keys:
            try:
                found = rewriting.key_ids(files, path, self._earlier_files)
            except OSError:
                # An operator must not delete a key because a file was unreadable for a moment.
                return sorted(map(key_id, keys.keys))
            self._earlier_files = [it for it in found if found[it] not in ("", keys.writing_id)]
        return sorted({keys.writing_id, *found.values()} - {""})


def check_volume(settings: NodeSettings, is_on_disk: bool) -> None:
    """Raise `BadConfiguration` if the keys may be expected to cover a state machine's files."""
    if is_on_disk and settings.keys.writing_id and not settings.volume_is_encrypted:
        raise BadConfiguration(
            "the keys do not encrypt the state machine's own files; put those on an encrypted "
            "volume, and set volume_is_encrypted = true in [encryption] or NodeSettings"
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
