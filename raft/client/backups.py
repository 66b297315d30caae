"""Backup and restore over the network, for all clients.

The clients import this module lazily, because it needs `fcntl` and `cryptography`.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from attrs import frozen
from twisted.logger import Logger

from raft.client.cluster_requests import ClusterRequests, timed
from raft.client.links import Link, Remaining
from raft.client.search import NodeSearch, as_mapping
from raft.errors import (
    BadBackup,
    BadConfiguration,
    Diverged,
    NotAppended,
    OutcomeUnknown,
    RaftError,
    StorageFull,
    Timeout,
    cause_of,
)
from raft.formats.backup_file import Backup, BackupReader, BackupWriter, chunks, decode_meta, verify
from raft.formats.restore_consent import RestoreConsent
from raft.security.keys import Keyring

CHUNK_SECONDS: Final = 30.0
"""How long the transfer of a chunk may make no progress."""
CHUNK_TRIES: Final = 4
PAUSE_SECONDS: Final = 0.5
END_SECONDS: Final = 1.0

RESTORE_CHUNK_BYTES: Final = 256 * 1024
ID_BYTES: Final = 16

NEEDS_KEYS: Final = (
    "the cluster encrypts its data, and this backup would be plain text; give keys, or plain=True"
)

_log = Logger()


@frozen
class BackupTransfer:
    """The download or upload of one backup file; `progress` is called with the bytes so far."""

    search: NodeSearch[Any]
    path: str
    keys: Keyring
    progress: Callable[[int], object]
    hold_timers: bool = False
    plain: bool = False
    is_kept: bool = True
    """Whether the download counts as the cluster's last backup."""

    async def save(self, remaining: Remaining) -> Backup:
        """See `RaftClient.backup`."""
        source, begun = await self._begin_anywhere(remaining)
        name, meta_bytes, warning = begun["name"], begun["meta"], begun.get("warning") or ""
        in_thread = self.search.links.in_thread
        writer: BackupWriter | None = None
        may_end = True
        try:
            writer = opened = await in_thread(BackupWriter.open, self.path, meta_bytes, self.keys)
            number = 0
            while chunk := await self._chunk(source, name, number):
                await in_thread(opened.write, chunk)
                number += 1
                self.progress(opened.size_bytes)
            # The node counts a backup that is ended after its last chunk as saved.
            may_end = False
            await in_thread(opened.commit)
            may_end = self.is_kept
        except BaseException:
            if writer is not None:
                await in_thread(writer.abort)
            raise
        finally:
            # If this request fails, the node releases the backup by itself after a minute.
            if may_end:
                with suppress(RaftError):
                    await self._request(source, "EndBackup", END_SECONDS, name=name)
        meta = decode_meta(meta_bytes)
        if warning:
            _log.warn("The backup may lack data: {warning}", warning=warning)
        key_id = self.keys.writing_id
        return Backup(opened.path, meta, opened.size_bytes, opened.digest, key_id, warning)

    async def _begin_anywhere(self, remaining: Remaining) -> tuple[Link, dict[str, Any]]:
        """Try nodes until one begins a backup, or until one reports a full disk a second time."""
        full: set[str] = set()

        async def step(link: Link, seconds: float) -> tuple[Link, dict[str, Any]] | RaftError:
            await self.search.require_answer(link, seconds)
            if await self._lacks_keys(link, seconds):
                return BadConfiguration(NEEDS_KEYS)
            try:
                link, answer = await self._begin(link, max(remaining(), 0.001))
            except StorageFull as error:
                if link.address in full:
                    return error
                full.add(link.address)
                raise
            # A node that has just started may have met the other members only by now.
            if await self._lacks_keys(link, max(remaining(), END_SECONDS)):
                with suppress(RaftError):
                    await self._request(link, "EndBackup", END_SECONDS, name=answer["name"])
                return BadConfiguration(NEEDS_KEYS)
            return link, answer

        begun = await self.search.ask(step, remaining)
        if isinstance(begun, RaftError):
            raise begun
        return begun

    async def _lacks_keys(self, link: Link, seconds: float) -> bool:
        """Return whether the backup would be plain text, unasked, although a member encrypts."""
        if self.plain or self.keys.writing_id:
            return False
        # The node's own keys are not a default, since they may be lost with its host.
        status: Any = as_mapping((await self.search.small(link, "Status", seconds))["status"])
        members = status.get("members") or ()
        return bool(status.get("encryption_key")) or any(each.get("encrypts") for each in members)

    async def _begin(self, link: Link, seconds: float) -> tuple[Link, dict[str, Any]]:
        answer = await timed(link, "BeginBackup", seconds)
        try:
            decode_meta(answer["meta"])
        except BadBackup as error:
            raise NotAppended(f"the node's response is malformed: {error}") from error
        return link, answer

    async def _chunk(self, source: Link, name: str, number: int) -> bytes:
        """Fetch one chunk with retries. The node returns the same chunk over a new connection."""
        seconds, tries_left = CHUNK_SECONDS / CHUNK_TRIES, CHUNK_TRIES
        while True:
            try:
                got = await self._request(source, "BackupPiece", seconds, name=name, number=number)
                return bytes(got["piece"])
            except (NotAppended, Timeout):
                tries_left -= 1
                if not tries_left:
                    raise
            await self.search.links.sleep(PAUSE_SECONDS)

    async def _request(
        self, source: Link, request: str, seconds: float, **arguments: Any
    ) -> dict[str, Any]:
        link: Link = await self.search.links.reach(source.address, seconds)
        if link.server != source.server:
            # A load balancer has given the new connection to another node.
            arguments["to"] = source.server
        return await link.request(request, seconds, **arguments)

    async def restore(
        self, remaining: Remaining, cluster: ClusterRequests, consent: RestoreConsent
    ) -> int:
        """See `RaftClient.restore`."""
        found: Backup = await self.search.links.in_thread(verify, self.path, self.keys)
        with consent.checking(found, await cluster.leader_status(remaining)) as replace:
            return await self._send(remaining, found, replace)

    async def _send(self, remaining: Remaining, found: Backup, replace: bool) -> int:
        id = secrets.token_bytes(ID_BYTES)

        async def step(link: Link, seconds: float) -> int:
            await self.search.require_answer(link, seconds)
            try:
                await self._upload(link, max(remaining(), 0.001), id, replace)
            except Diverged as error:
                raise self.search.passed_over(link, error) from None
            except (OutcomeUnknown, Timeout) as error:
                # Only `EndRestore` changes the state.
                raise NotAppended(f"sending the backup failed: {cause_of(error)}") from error
            end = {"id": id, "size_bytes": found.size_bytes, "digest": found.digest}
            return int((await timed(link, "EndRestore", max(remaining(), 0.001), **end))["index"])

        return await self.search.order(step, remaining)

    async def _upload(self, link: Link, seconds: float, id: bytes, replace: bool) -> None:
        with BackupReader.open(self.path, self.keys) as reader:
            meta = reader.meta_bytes
            begin = "BeginHeldRestore" if self.hold_timers else "BeginRestore"
            await link.request(begin, seconds, id=id, meta=meta, replace=replace)
            content, offset = chunks(reader, RESTORE_CHUNK_BYTES), 0
            while chunk := await self.search.links.in_thread(next, content, b""):
                await timed(link, "RestorePiece", CHUNK_SECONDS, id=id, offset=offset, piece=chunk)
                offset += len(chunk)
                self.progress(offset)
