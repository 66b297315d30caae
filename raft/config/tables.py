"""The tables of node.toml: one class for each, with the reader, help and default of every key.

The manual's reference and the comments in the files of `raft init` are generated from these
classes. A key that `sets` a field of `Bounds` or `Options` takes its default from there, and its
value reaches that field without further code. Any other key needs a line in
`raft.tap.settings_of`. Rules between keys are in `raft.config.checks`.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Literal

from attrs import frozen

from raft.codec import COMMAND_LIMIT_BYTES, LARGEST_COMMAND_BYTES
from raft.config.machines import as_machine
from raft.config.readers import (
    as_dialled,
    as_flag,
    as_listening,
    as_name,
    as_one_of,
    as_path,
    as_seconds,
    as_text,
    as_whole,
    config_key,
    shown,
)
from raft.core.options import Options
from raft.formats.records import SessionLimits
from raft.node.bounds import Bounds
from raft.runtime.defaults import REQUEST_TIMEOUT_SECONDS, SEGMENT_SIZE_BYTES, SESSION_RESULTS
from raft.security.credentials import TLS_VERSIONS, NodeCredentials
from raft.security.keys import Keyring
from raft.transport.host_names import host_patterns

LARGEST_DRIFT = 10.0
"""A larger factor leaves no lease worth having."""

LARGEST_FACTOR = 1000.0
"""Past this the size of the last snapshot would mean nothing."""

SLOWEST_RATE = 65_536

_SESSIONS = SessionLimits()


def _drift(value: object) -> float:
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if is_number and (value == 0 or 1 <= value <= LARGEST_DRIFT):  # type: ignore[operator]
        return float(value)  # type: ignore[arg-type]
    raise ValueError(
        f"expected 0 (no leases) or a factor from 1 to {LARGEST_DRIFT:g}, got {shown(value)}; "
        "1.1 is generous for ordinary machines"
    )


def _factor(value: object) -> float:
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if is_number and 0 <= value <= LARGEST_FACTOR:  # type: ignore[operator]
        return float(value)  # type: ignore[arg-type]
    raise ValueError(
        f"expected 0 (never) or a number up to {LARGEST_FACTOR:g}, got {shown(value)}; "
        "4 writes a snapshot for every four times its size of log"
    )


def _rate(value: object) -> int:
    read = as_whole(0, 1 << 40)(value)
    if 0 < read < SLOWEST_RATE:  # type: ignore[operator]
        raise ValueError(
            f"expected 0 (no limit) or at least {SLOWEST_RATE} bytes a second, got {shown(value)}; "
            "a snapshot that is sent more slowly would never be over"
        )
    return read  # type: ignore[return-value]


def _version(value: object) -> object:
    if value not in TLS_VERSIONS:
        raise ValueError(f'expected "1.2" or "1.3", got {shown(value)}; write it in quotes')
    return value


def _file(value: object) -> str:
    if re.search(r"-----BEGIN|^[0-9a-fA-F]{64}$", str(value)):
        # The usual error would show the key.
        raise ValueError(
            "expected a path, got a key or certificate; put it into a file, and name that"
        )
    return as_text(value)


def _command(value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or not value:
        raise ValueError('expected a list of words, such as ["pass", "show", "raft"]')
    return tuple(map(as_text, value))


def _below(directory: Path, path: str) -> str:
    return os.path.join(directory, os.path.expanduser(path)) if path else ""


@frozen
class NodeTable:
    """`[node]`: the node itself."""

    id: str = config_key(
        as_name,
        "This node's name, unique in the cluster: at most 64 letters, digits, `.`, `_`, `-`.",
    )
    cluster: str = config_key(
        as_name, "The cluster's name, by the same rule; the same on all nodes."
    )
    data_directory: Path = config_key(
        as_path,
        "Holds the log and the snapshots, and is never shared by two nodes. A relative path "
        "starts at the file's directory.",
    )
    machine: str = config_key(
        as_machine,
        'The state machine, the same on all nodes: `"kv"`, `"coordination"`, `"sqlite"`, '
        '`"echo"`, `"stack"`, or a class of yours as `"package.module:ClassName"`. Its module '
        "is looked for on Python's path, then in `machine_path`, and then beside this file.",
        default="kv",
    )
    forward: bool = config_key(
        as_flag,
        "Pass writes on to the leader; `false` names the leader to the client.",
        default=False,
    )
    repair: bool = config_key(
        as_flag,
        "Fetch from the other nodes what a damaged log lacks; `false` refuses to start.",
        default=False,
    )
    machine_path: Path = config_key(
        as_path,
        "A directory with the module of `machine`; a relative path starts at the file's directory.",
        default=Path(),
    )
    upgrades: Literal["automatic", "manual"] = config_key(
        as_one_of("automatic", "manual"),
        'When a new version or schema comes into force: `"automatic"` once all members support it, '
        'or `"manual"` by `raft upgrade finalize`. Until then the former release can start again.',
        default="automatic",
    )


@frozen
class ListenTable:
    """`[listen]`: the endpoints this node opens, as Twisted's endpoint strings."""

    peers: str = config_key(as_listening, "The endpoint for the other nodes.")
    clients: str = config_key(as_listening, "The endpoint for clients.")
    http: str | None = config_key(
        as_listening,
        "The endpoint for the web page, `/health`, `/status` and `/metrics`; without it there "
        "is none.",
        default=None,
    )
    allow_plaintext: bool = config_key(
        as_flag,
        "Allow plaintext beyond this host, where anyone on the network can read and change it. "
        "With `[tls]`: accept plaintext beside TLS, and let everybody who speaks it do "
        "everything.",
        default=False,
    )
    http_hosts: tuple[str, ...] = config_key(
        host_patterns,
        "More names and addresses under which `http` answers, for probes and proxies, such as "
        '`["raft.example.com"]`; other hosts get 421. `*.example.com` stands for any first '
        "label. `*` allows every host, and so gives up the defence against DNS rebinding.",
        default=(),
    )
    http_api: bool = config_key(
        as_flag,
        "Take writes and reads as JSON under `/v1/` of `http`, from those who may use `clients`.",
        default=False,
    )


@frozen
class AdvertiseTable:
    """`[advertise]`: the addresses at which others reach this node."""

    peers: str = config_key(as_dialled, "The address that the other nodes dial.", default="")
    clients: str = config_key(as_dialled, "The address to which clients are sent.", default="")


@frozen
class MemberTable:
    """`[[members]]`: one server of the first configuration."""

    id: str = config_key(as_name, "The member's name.")
    peers: str = config_key(as_dialled, "The address that the other nodes dial.")
    clients: str = config_key(as_dialled, "The address to which clients are sent.")


@frozen
class TimingsTable:
    """`[timings]`: in seconds, but for `clock_drift`."""

    heartbeat: float = config_key(
        as_seconds(0.001, 60),
        "How often the leader reports to the others. While the cluster is idle, the pause is up "
        "to 5/3 of this, and at most a third of `election_timeout`.",
        sets=(Options, "heartbeat_seconds"),
    )
    election_timeout: float = config_key(
        as_seconds(0.002, 600),
        "After this time without a leader, or up to twice as long, a node stands for election. "
        "The time grows to at most four times this after failed elections. At least two "
        "heartbeats.",
        sets=(Options, "election_timeout_seconds"),
    )
    request_timeout: float = config_key(
        as_seconds(0.001, 3600),
        "A request without an answer by then fails.",
        default=REQUEST_TIMEOUT_SECONDS,
    )
    clock_drift: float = config_key(
        _drift,
        "How many times as fast one node's clock may run as another's, from 1 to 10. Turns on "
        "`lease` reads; 0 turns them off. Use the same value on every node.",
        sets=(Options, "clock_drift_bound"),
    )
    slow_disk: float | None = config_key(
        as_seconds(0, 600),
        "A leader hands over to a voter that is well if its syncs took longer than this in five "
        "of the last ten seconds. Half of `election_timeout` by default; 0 means never.",
        default=None,
    )
    slow_reactor: float | None = config_key(
        as_seconds(0, 600),
        "The same as `slow_disk`, if the leader's process was paused for longer than this.",
        default=None,
    )
    disk_timeout: float = config_key(
        as_seconds(0.01, 3600),
        "A leader whose disk saves nothing for this long steps down at once.",
        sets=(Options, "disk_timeout_seconds"),
    )
    busy_timeout: float = config_key(
        as_seconds(0, 3600),
        "During one call into its state machine, a node sends keepalives for at most this long, "
        "counted from the start or from the last progress that the machine reports. "
        "They prevent elections, so a leader that is stuck in a call is replaced only after "
        "this time. 0 turns keepalives off.",
        sets=(Options, "busy_timeout_seconds"),
    )


@frozen
class LimitsTable:
    """`[limits]`: past these, a node refuses, pauses or cuts."""

    command_bytes: int = config_key(
        as_whole(1, LARGEST_COMMAND_BYTES),
        "The largest command, encoded.",
        default=COMMAND_LIMIT_BYTES,
    )
    uncommitted_bytes: int = config_key(
        as_whole(1024, 16 << 30),
        "How many bytes may wait to be committed; at least one command. Further writes are "
        "refused, and also those that would wait for more than half of their timeout.",
        sets=(Options, "max_uncommitted_bytes"),
    )
    snapshot_factor: float = config_key(
        _factor,
        "Take a snapshot, and free the log before it, when the log since the last one is this "
        "many times as large as that snapshot. At most 1000; 0 means never.",
        sets=(Bounds, "snapshot_factor"),
    )
    snapshot_floor_bytes: int = config_key(
        as_whole(0, 1 << 40),
        "`snapshot_factor` takes no snapshot for less log than this.",
        sets=(Bounds, "snapshot_floor_bytes"),
    )
    snapshot_entries: int = config_key(
        as_whole(0, 1_000_000_000),
        "Take a snapshot also after this many entries; 0 means never.",
        sets=(Bounds, "snapshot_entries"),
    )
    snapshot_bytes_per_second: int = config_key(
        _rate,
        "The most bytes a second for all snapshots that this node sends, at least 65,536; 0 "
        "means no limit. A transfer does not time out while it moves.",
        sets=(Bounds, "snapshot_bytes_per_second"),
    )
    trailing_bytes: int = config_key(
        as_whole(0, 1 << 40),
        "The most log to keep after a snapshot, for followers that still need it and answered "
        "in the last minute.",
        sets=(Bounds, "trailing_bytes"),
    )
    sessions: int = config_key(
        as_whole(1, 1 << 20),
        "How many client sessions there may be, for writes that are applied exactly once. A new "
        "one replaces the one unused for longest.",
        default=_SESSIONS.sessions,
    )
    session_timeout: float = config_key(
        as_seconds(1, 31_536_000),
        "A session ends after this time without a command or a keep-alive.",
        default=_SESSIONS.timeout_us / 1_000_000,
    )
    session_results: int = config_key(
        as_whole(1, 1 << 20),
        "How many results a session keeps for repeated commands.",
        default=SESSION_RESULTS,
    )
    session_result_bytes: int = config_key(
        as_whole(0, 1 << 30),
        "How many bytes of results a session keeps.",
        default=_SESSIONS.results_bytes,
    )
    segment_bytes: int = config_key(
        as_whole(1 << 16, 1 << 30),
        "The size of the log's files, about.",
        default=SEGMENT_SIZE_BYTES,
    )
    long_queries: int = config_key(
        as_whole(1, 8),
        "How many long queries, such as SQL reports, run at once; at most 8. Further ones wait.",
        sets=(Bounds, "long_queries"),
    )
    quota_bytes: int = config_key(
        as_whole(0, 1 << 50),
        "The key-value store refuses to grow past this size. The smallest value of all members is "
        "in force. 0 means about half of the memory that the process may have.",
        sets=(Bounds, "quota_bytes"),
    )


@frozen
class TlsTable:
    """`[tls]`: mutual TLS for peers and clients."""

    certificate: str = config_key(
        _file,
        "The PEM file with this node's certificate, then its intermediates. The certificate has "
        "the URI `raft://CLUSTER/peer/ID` or a name that `access` maps, and the purposes "
        "`serverAuth` and `clientAuth`.",
    )
    key: str = config_key(
        _file,
        "Its key, without a passphrase, in a file that other users cannot read; by default the "
        "file of `certificate`.",
        default="",
    )
    authorities: str = config_key(
        _file,
        "The CAs that sign nodes and clients, roots or intermediates; by default "
        "`authorities.pem` beside `certificate`.",
        default="",
    )
    client_authorities: str = config_key(
        _file, "More CAs, which the port for peers does not trust.", default=""
    )
    access: str = config_key(
        _file, "The file of tokens, names from other authorities, and denied names.", default=""
    )
    minimum: str = config_key(
        _version, 'The oldest version of TLS for clients; `"1.2"` lets old ones in.', default="1.3"
    )

    def credentials(self, directory: Path, cluster: str) -> NodeCredentials:
        """Return the table's value; relative paths start at `directory`."""
        return NodeCredentials(
            certificate=_below(directory, self.certificate),
            key=_below(directory, self.key),
            authorities=_below(directory, self.authorities),
            client_authorities=_below(directory, self.client_authorities),
            access=_below(directory, self.access),
            minimum=self.minimum,
            cluster=cluster,
        )


@frozen
class EncryptionTable:
    """`[encryption]`: log and snapshots on this node's disk."""

    key_file: str = config_key(
        _file,
        "The file of keys, as `raft keys new` writes it: a line of 64 hexadecimal digits for "
        "each. The first encrypts new files, the others read older ones. Nodes may have "
        "different keys.",
        default="",
    )
    key_command: tuple[str, ...] | None = config_key(
        _command,
        "In place of the file: a program that prints the same, with its arguments, as a list. "
        "It runs once at the start, in the directory of node.toml, for at most 30 seconds.",
        default=None,
    )
    encrypt: bool = config_key(
        as_flag, "`false` writes plain files again, and keeps the keys for reading.", default=True
    )

    def __attrs_post_init__(self) -> None:
        if bool(self.key_file) == bool(self.key_command):
            raise ValueError("encryption: give either key_file or key_command")

    def read_keys(self, directory: Path) -> Keyring:
        """Fetch the keys; relative paths start at `directory`."""
        if self.key_command:
            found = Keyring.from_command(self.key_command, str(directory))
        else:
            found = Keyring.from_file(_below(directory, self.key_file))
        return Keyring(found.keys, self.encrypt)
