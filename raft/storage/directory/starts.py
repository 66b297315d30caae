"""The start history files: this directory's own starts, and the last known start of each peer.

Each start adds a random id to the file `lives`. The file `peer-lives` holds the last start that
this node has seen of each other member. It must survive restarts, or the node would accept an old
copy of that member's directory [RULES M9].

Format:

`lives` is one JSON object:

    format_version  1
    count           how often the node was started
    names           8 random hexadecimal digits for each of the last 16 starts, newest first
    checksum        CRC-32 of count and names, joined by zero bytes, as 8 hexadecimal digits

`peer-lives` has `format_version` (1), `servers` and `checksum`. `servers` maps the id of a node to
its `incarnation`, and to the `count` and `name` of its last start. The checksum is computed in the
same way, from the id, incarnation, count and name of each node, in the order of their ids.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping

import msgspec
from zlib_ng.zlib_ng import crc32

from raft.errors import BadConfiguration, StorageDamaged
from raft.formats.start_history import KEPT, NAME_CHARACTERS, StartHistory
from raft.storage.directory.reserved_space import replace_in_reserved_space
from raft.storage.files import Files, failure, read_file
from raft.storage.remedy import REPLACE_NODE

START_HISTORY_NAME = "lives"
PEER_START_HISTORY_NAME = "peer-lives"

FORMAT_VERSION = 1

PeerStartHistories = Mapping[str, tuple[str, StartHistory]]
"""Maps a node id to its incarnation and last known start history. Only the last start is stored."""


class _VersionForm(msgspec.Struct):
    format_version: int


class _StartHistoryForm(msgspec.Struct, forbid_unknown_fields=True):
    format_version: int
    count: int
    names: tuple[str, ...]
    checksum: str


class _PeerForm(msgspec.Struct, forbid_unknown_fields=True):
    incarnation: str
    count: int
    name: str


class _PeersForm(msgspec.Struct, forbid_unknown_fields=True):
    format_version: int
    servers: dict[str, _PeerForm]
    checksum: str


def encode_start_history(start_history: StartHistory) -> bytes:
    """Return the content of the file `lives`, a JSON object."""
    form = _StartHistoryForm(
        FORMAT_VERSION, start_history.count, start_history.names, _checksum(start_history)
    )
    return msgspec.json.format(msgspec.json.encode(form), indent=2) + b"\n"


def decode_start_history(content: bytes, path: str) -> StartHistory:
    """Decode the content of the file `lives`.

    Raises BadConfiguration for a newer format, StorageDamaged for anything else.
    """
    try:
        _check_version(content, path)
        form = msgspec.json.decode(content, type=_StartHistoryForm)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise _damaged(path, str(error)) from error
    start_history = StartHistory(form.count, form.names)
    fits = 0 < len(form.names) <= KEPT and form.count >= len(form.names)
    if not fits or form.checksum != _checksum(start_history):
        raise _damaged(
            path, "its checksum does not match, or a count of starts in it is impossible"
        )
    return start_history


def begin_life(files: Files, path: str) -> StartHistory:
    """Durably add a start to the history in the directory `path`; return the history. Blocks.

    Call it with the directory locked, before the node sends any message.

    Raises:
        StorageDamaged: the file exists but is unreadable.
        StorageFailed, StorageFull: an I/O error occurred, or the disk is full.
    """
    try:
        content = read_file(files, os.path.join(path, START_HISTORY_NAME))
        before = StartHistory()
        if content is not None:
            before = decode_start_history(content, os.path.join(path, START_HISTORY_NAME))
        start_history = before.begin(secrets.token_hex(NAME_CHARACTERS // 2))
        replace_in_reserved_space(
            files, path, START_HISTORY_NAME, encode_start_history(start_history)
        )
    except OSError as error:
        raise failure(path, error, "recording this start") from error
    return start_history


def encode_peers(peers: PeerStartHistories) -> bytes:
    """Return the content of the file `peer-lives`, with the nodes in the order of their ids."""
    servers = {
        id: _PeerForm(incarnation, start_history.count, start_history.names[0])
        for id, (incarnation, start_history) in sorted(peers.items())
    }
    form = _PeersForm(FORMAT_VERSION, servers, _peers_checksum(servers))
    return msgspec.json.format(msgspec.json.encode(form), indent=2) + b"\n"


def decode_peers(content: bytes, path: str) -> dict[str, tuple[str, StartHistory]]:
    """Decode the content of the file `peer-lives`; raise as `decode_start_history` does."""
    try:
        _check_version(content, path)
        form = msgspec.json.decode(content, type=_PeersForm)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise _unusable(path, str(error)) from error
    fits = all(peer.count > 0 for peer in form.servers.values())
    if not fits or form.checksum != _peers_checksum(form.servers):
        raise _unusable(
            path, "its checksum does not match, or a count of starts in it is impossible"
        )
    return {
        id: (peer.incarnation, StartHistory(peer.count, (peer.name,)))
        for id, peer in form.servers.items()
    }


def read_peers(files: Files, path: str) -> dict[str, tuple[str, StartHistory]]:
    """Return each peer's incarnation and last start by node id, or {} without a file. Blocks.

    The file may not be durable yet. The `begin_life` that follows fsyncs the directory.

    Raises:
        StorageDamaged: the file exists but is unreadable.
        StorageFailed: an I/O error occurred.
    """
    try:
        content = read_file(files, os.path.join(path, PEER_START_HISTORY_NAME))
    except OSError as error:
        raise failure(path, error, "reading the start history of peers") from error
    if content is None:
        return {}
    return decode_peers(content, os.path.join(path, PEER_START_HISTORY_NAME))


def write_peers(files: Files, path: str, peers: PeerStartHistories) -> None:
    """Durably replace the recorded starts of peers in the directory `path`. Blocks.

    Raises:
        StorageFailed, StorageFull: an I/O error occurred, or the disk is full.
    """
    try:
        replace_in_reserved_space(files, path, PEER_START_HISTORY_NAME, encode_peers(peers))
    except OSError as error:
        raise failure(path, error, "recording the start of a peer") from error


def _check_version(content: bytes, path: str) -> None:
    version = msgspec.json.decode(content, type=_VersionForm).format_version
    if version > FORMAT_VERSION:
        raise BadConfiguration(
            f"{path} has format {version}, but this release supports only up to {FORMAT_VERSION}: "
            "start the node with the newer version that wrote it"
        )


def _checksum(start_history: StartHistory) -> str:
    return _crc(str(start_history.count), *start_history.names)


def _peers_checksum(servers: Mapping[str, _PeerForm]) -> str:
    return _crc(
        *(
            text
            for id, peer in sorted(servers.items())
            for text in (id, peer.incarnation, str(peer.count), peer.name)
        )
    )


def _crc(*fields: str) -> str:
    return f"{crc32(chr(0).join(fields).encode()):08x}"


def _damaged(path: str, reason: str) -> StorageDamaged:
    return StorageDamaged(
        path,
        0,
        f"the start history is unusable: {reason}; {REPLACE_NODE}",
    )


def _unusable(path: str, reason: str) -> StorageDamaged:
    return StorageDamaged(
        path,
        0,
        f"the start history of peers is unusable: {reason}; if none of their data directories was "
        "restored from an old copy, remove this file and start again",
    )
