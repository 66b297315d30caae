"""The checks that keep a restore from replacing the wrong data, or from exposing a secret.

The clients, the command line and `RaftService` all restore through `RestoreConsent.checking`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from attrs import frozen

from raft.errors import BadConfiguration, WouldReplace
from raft.formats.backup_file import Backup


@frozen
class RestoreConsent:
    """What the caller of a restore has allowed. `RaftClient.restore` describes the fields."""

    replace: bool = False
    from_cluster: str | None = None
    plain: bool = False
    accept_loss: bool = False

    @contextmanager
    def checking(self, backup: Backup, status: Mapping[str, Any]) -> Iterator[bool]:
        """Check a restore into the cluster of `status`, and yield whether it may discard data.

        The block carries out the restore.

        Raises:
            BadConfiguration: the backup is not of `from_cluster`, or the restore needs `plain` or
                `accept_loss`.
            WouldReplace: the cluster has data, and the restore needs `from_cluster`.
        """
        self._check_source(backup)
        if backup.meta.fault and not self.accept_loss:
            raise BadConfiguration(
                f"the backup lacks data, as the node found when it was taken: {backup.meta.fault}. "
                "Use another backup. If you can do without that data, give --accept-loss (in "
                "Python, accept_loss=True)"
            )
        self._check_encryption(backup, status)
        # The file that `raft sql load` builds comes from no cluster.
        is_foreign = bool(backup.meta.cluster_id) and not _is_own(backup, status)
        if not (self.replace and is_foreign and self.from_cluster is None):
            yield bool(self.replace)
            return
        # The address may be a mistake. An empty cluster has nothing to lose, but only its leader
        # can tell that no write arrives before the restore ends.
        try:
            yield False
        except WouldReplace as error:
            source = backup.meta.cluster or backup.meta.cluster_id
            target = _described(status.get("cluster"), status["cluster_id"])
            raise WouldReplace(
                f"the backup is of another cluster: it is of {_source_of(backup)}, and this is "
                f"{target}. Check the file and the address. If you do mean to replace this "
                f"cluster's data, give --from-cluster {source} (in Python, from_cluster={source!r})"
            ) from error

    def _check_source(self, backup: Backup) -> None:
        names = filter(None, (backup.meta.cluster, backup.meta.cluster_id))
        if self.from_cluster is not None and self.from_cluster not in names:
            raise BadConfiguration(
                f"the backup is of the cluster {_source_of(backup)}, not of {self.from_cluster}; "
                "check the file and the name"
            )

    def _check_encryption(self, backup: Backup, status: Mapping[str, Any]) -> None:
        if self.plain or not backup.key_id:
            return
        encrypts = {each["id"]: each.get("encrypts") for each in status.get("members") or ()}
        unencrypted = [id for id in encrypts if encrypts[id] is False]
        # A cluster's own backup exposes nothing new, unless the cluster has lost its encryption
        # since, as when it was rebuilt with the same id but without keys.
        has_lost_encryption = backup.meta.encrypts and not any(encrypts.values())
        if unencrypted and (has_lost_encryption or not _is_own(backup, status)):
            raise BadConfiguration(
                f"the backup is encrypted, but {', '.join(unencrypted)} would store its data as "
                "plain text. Give each node a key in [encryption], or allow plain text with "
                "--plain (in Python, plain=True)"
            )


def _is_own(backup: Backup, status: Mapping[str, Any]) -> bool:
    # Names may be equal by accident, so the ids decide. A disaster recovery appends to the id.
    return len({id.partition("+")[0] for id in (backup.meta.cluster_id, status["cluster_id"])}) == 1


def _source_of(backup: Backup) -> str:
    return _described(backup.meta.cluster, backup.meta.cluster_id)


def _described(name: str | None, id: str) -> str:
    return f"{name} (id {id})" if name else id or "without an id"
