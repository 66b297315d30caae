"""Records that a node's cluster has run, so that a later start can notice a mistake.

An empty data directory looks the same whether the cluster is new or a volume is not mounted. So the
*bootstrap record* is kept outside it, beside the configuration file. Only its existence counts.
"""

from __future__ import annotations

import os
import tomllib
from contextlib import suppress
from pathlib import Path

from twisted.logger import Logger

from raft.core import bootstrap
from raft.errors import BadConfiguration
from raft.node.context import NodeContext
from raft.node.settings import BOOTSTRAP_SUFFIX, NodeSettings
from raft.security.names import is_word
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.marker_files import CLUSTER_NAME
from raft.storage.files import RealFiles, replace_file
from raft.text_files import decode_text

_log = Logger()


def refuse_second_bootstrap(record: str, settings: NodeSettings) -> None:
    """Raise `BadConfiguration` for a node without data, if the bootstrap record `record` exists."""
    if record and os.path.lexists(record):
        raise BadConfiguration(
            f"{settings.data_directory} has no data, although this file has bootstrapped its "
            "cluster before. Mount the volume, or correct node.data_directory. If the data is lost "
            "and other members still run, remove [[members]] from this file, and let the node "
            f"join again. Only to begin a new, empty cluster, delete {record}"
        )


class ClusterRecords:
    """Writes the bootstrap record and the cluster's name, once the node has a leader's entry.

    Attributes:
        former_name: the cluster's name at the previous start if that was another one, or "".
    """

    def __init__(self, context: NodeContext, directory: DataDirectory, record: str) -> None:
        """`record` is the path of the bootstrap record, or "" if no file names first members."""
        self._context, self._directory, self._record = context, directory, record
        self._is_written = self._has_failed = False
        name, former = (context.settings.cluster_name, directory.read_marker(CLUSTER_NAME))
        self.former_name = former if name and former != name else ""
        if self.former_name:
            _log.warn(
                "The data in {path} was last used by the cluster {former}, which is now called "
                "{name}. Unless you have renamed it, correct node.cluster or node.data_directory.",
                path=directory.path,
                former=former,
                name=name,
            )

    def update(self) -> None:
        """Write both records, if they are due. Until then, the bootstrap may be repeated."""
        context = self._context
        if self._is_written or not bootstrap.has_history(context.server):
            return
        # After a crash, the record must not refuse a node whose entries had not reached the disk.
        if context.server.log.saved_index <= 1:
            return
        self._is_written, name = True, context.settings.cluster_name
        if is_word(name) and name != self._directory.read_marker(CLUSTER_NAME):
            self._directory.write_marker(CLUSTER_NAME, name)
        if self._record and not os.path.lexists(self._record):
            self._write_record()

    def unguarded_file(self) -> str:
        """Return the configuration file if it could bootstrap a second cluster, or else "".

        A supervisor may write the record, and `[[members]]` is deleted without a restart. So both
        files are looked at again, but only on a node that has failed to write the record.
        """
        if not self._has_failed or os.path.lexists(self._record):
            return ""
        file = self._record.removesuffix(BOOTSTRAP_SUFFIX)
        with suppress(OSError, ValueError):
            if not tomllib.loads(decode_text(Path(file).read_bytes())).get("members"):
                return ""
        return file

    def _write_record(self) -> None:
        text = (
            f"This node's cluster has run, with its data in {self._directory.path}.\n"
            "While this file exists, the node does not bootstrap another cluster.\n"
        )
        try:
            replace_file(RealFiles(), *os.path.split(self._record), os.fsencode(text))
        except OSError as error:
            self._has_failed = True
            _log.warn(
                "{record} cannot be written ({cause}). Unless the node's systemd unit creates that "
                "file, the node would bootstrap a new, empty cluster if its data directory were "
                "missing. Delete [[members]] from {file}.",
                record=self._record,
                cause=error.strerror,
                file=self._record.removesuffix(BOOTSTRAP_SUFFIX),
            )
