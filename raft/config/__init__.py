"""node.toml, read into frozen values.

The file is read once, whole, before anything is started. What is wrong with it is said in
one line that names the file, the key, the value and the remedy:

    node.toml: timings.election_timeout: expected a number of seconds from 0.002 to 600, got
    "300ms"; write it without a unit, such as 0.3

One class stands for each table; each field names its reader (see `raft.config.tables`). Rules
between fields follow the reading, in `_check_together`. The manual is made of the texts below the
fields, so this module is long.
"""

from __future__ import annotations

import copy
import hashlib
import json
import os
import stat
import tomllib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import attrs
from attrs import field, frozen

from raft.codec import COMMAND_LIMIT_BYTES, LARGEST_COMMAND_BYTES, Codec
from raft.config import addresses
from raft.config.machines import MACHINES as MACHINES
from raft.config.machines import as_machine
from raft.config.machines import load_machine as load_machine
from raft.config.security_tables import EncryptionTable, TlsTable
from raft.config.tables import (
    as_dialled,
    as_flag,
    as_listening,
    as_name,
    as_path,
    as_seconds,
    as_whole,
    nearest,
    read_by,
    read_section,
    read_table,
    refuse_unknown,
    shown,
)
from raft.config.text_files import decode_text
from raft.config.toml_faults import explain
from raft.core.configuration import Configuration, Member
from raft.errors import BadConfiguration
from raft.interfaces import IOnDiskStateMachine
from raft.security.credentials import NodeCredentials
from raft.security.keys import NO_KEYS, Keyring
from raft.transport.endpoints import UNCHECKED_TLS, parse_dial, parse_listen
from raft.transport.host_names import host_patterns

FILE_BYTES = 1 << 20
HEARTBEATS_IN_TIMEOUT = 2
"""The least number of heartbeats in an election timeout: one may be late or lost."""

MACHINE_DIRECTORY = "machine"
"""Where in the data directory a machine lives that keeps its own state on the disk."""

LARGEST_DRIFT = 10.0
"""A larger factor leaves no lease worth having."""

LARGEST_FACTOR = 1000.0
"""Past this the size of the last snapshot would mean nothing."""

SLOWEST_RATE = 65_536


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


@frozen
class NodeTable:
    """`[node]`: the node itself. The text below each key of these tables is its documentation."""

    id: str = field(metadata=read_by(as_name))
    """This node's name, unique in the cluster: at most 64 letters, digits, `.`, `_`, `-`."""
    cluster: str = field(metadata=read_by(as_name))
    """The cluster's name, by the same rule; the same on all nodes."""
    data_directory: Path = field(metadata=read_by(as_path))
    """Holds the log and the snapshots; a relative path starts at the file's directory."""
    machine: str = field(default="kv", metadata=read_by(as_machine))
    """The state machine, the same on all nodes: `"kv"`, `"coordination"`, `"sqlite"`, `"echo"`,
    `"stack"`, or a class of yours as `"package.module:ClassName"`. Its module is looked for on
    Python's path, then in `machine_path`, and then beside this file."""
    forward: bool = field(default=False, metadata=read_by(as_flag))
    """Pass writes on to the leader; `false` names the leader to the client."""
    repair: bool = field(default=False, metadata=read_by(as_flag))
    """Fetch from the other nodes what a damaged log lacks; `false` refuses to start."""
    machine_path: Path = field(default=Path(), metadata=read_by(as_path))
    """A directory with the module of `machine`; a relative path starts at the file's directory."""


@frozen
class ListenTable:
    """`[listen]`: the endpoints this node opens, as Twisted's endpoint strings."""

    peers: str = field(metadata=read_by(as_listening))
    """For the other nodes."""
    clients: str = field(metadata=read_by(as_listening))
    """For clients."""
    http: str | None = field(default=None, metadata=read_by(as_listening))
    """For the page, `/health`, `/status` and `/metrics`; without it there is none."""
    allow_plaintext: bool = field(default=False, metadata=read_by(as_flag))
    """Allow plaintext beyond this computer, for a network that you trust. With `[tls]`: take
    plaintext beside TLS, and let everybody who speaks it do everything."""
    http_hosts: tuple[str, ...] = field(default=(), metadata=read_by(host_patterns))
    """More names and addresses under which `http` answers, for probes and proxies, such as
    `["raft.example.com"]`; other hosts get 421. `*.example.com` stands for any first label. `*`
    allows every host, and so gives up the defence against DNS rebinding."""
    http_api: bool = field(default=False, metadata=read_by(as_flag))
    """Take writes and reads as JSON under `/v1/` of `http`, from those who may use `clients`."""


@frozen
class AdvertiseTable:
    """`[advertise]`: the addresses at which others reach this node."""

    peers: str = field(default="", metadata=read_by(as_dialled))
    """The address that the other nodes dial."""
    clients: str = field(default="", metadata=read_by(as_dialled))
    """The address to which clients are sent."""


@frozen
class MemberTable:
    """`[[members]]`: one server of the first configuration."""

    id: str = field(metadata=read_by(as_name))
    """The member's name."""
    peers: str = field(metadata=read_by(as_dialled))
    """The address that the other nodes dial."""
    clients: str = field(metadata=read_by(as_dialled))
    """The address to which clients are sent."""


@frozen
class TimingsTable:
    """`[timings]`: in seconds, but for `clock_drift`."""

    heartbeat: float = field(default=0.06, metadata=read_by(as_seconds(0.001, 60)))
    """How often the leader reports to the others. While the cluster is idle, the pause is up to
    5/3 of this, and at most a third of `election_timeout`."""
    election_timeout: float = field(default=0.3, metadata=read_by(as_seconds(0.002, 600)))
    """After this time without a leader, or up to twice as long, a node stands for election. The
    time grows to at most four times this after failed elections. At least two heartbeats."""
    request_timeout: float = field(default=3.0, metadata=read_by(as_seconds(0.001, 3600)))
    """A request without an answer by then fails."""
    clock_drift: float = field(default=0.0, metadata=read_by(_drift))
    """How many times as fast one node's clock may run as another's, from 1 to 10. Turns on `lease`
    reads; 0 turns them off. Use the same value on every node."""
    slow_disk: float | None = field(default=None, metadata=read_by(as_seconds(0, 600)))
    """A leader hands over to a voter that is well if its syncs took longer than this in five of
    the last ten seconds. Half of `election_timeout` by default; 0 means never."""
    slow_reactor: float | None = field(default=None, metadata=read_by(as_seconds(0, 600)))
    """The same if its process stood still for longer than this."""
    disk_timeout: float = field(default=2.0, metadata=read_by(as_seconds(0.01, 3600)))
    """A leader whose disk saves nothing for this long steps down at once."""
    busy_timeout: float = field(default=10.0, metadata=read_by(as_seconds(0, 3600)))
    """During one call into its state machine, a node sends keepalives for at most this long. They
    prevent elections, so a leader that is stuck in a call is replaced only after this time. 0 turns
    keepalives off."""


@frozen
class LimitsTable:
    """`[limits]`: past these, a node refuses, pauses or cuts."""

    command_bytes: int = field(
        default=COMMAND_LIMIT_BYTES, metadata=read_by(as_whole(1, LARGEST_COMMAND_BYTES))
    )
    """The largest command, encoded."""
    uncommitted_bytes: int = field(default=64 << 20, metadata=read_by(as_whole(1024, 16 << 30)))
    """How many bytes may wait to be committed; at least one command. Further writes are refused,
    and also those that would wait for more than half of their timeout."""
    snapshot_factor: float = field(default=4.0, metadata=read_by(_factor))
    """Take a snapshot, and free the log before it, when the log since the last one is this many
    times as large as that snapshot. At most 1000; 0 means never."""
    snapshot_floor_bytes: int = field(default=64 << 20, metadata=read_by(as_whole(0, 1 << 40)))
    """But not for less log than this."""
    snapshot_entries: int = field(default=1_000_000, metadata=read_by(as_whole(0, 1_000_000_000)))
    """Take a snapshot also after this many entries; 0 means never."""
    snapshot_bytes_per_second: int = field(default=0, metadata=read_by(_rate))
    """The most bytes a second for all snapshots that this node sends, at least 65,536; 0 means no
    limit. A transfer does not time out while it moves."""
    trailing_bytes: int = field(default=256 << 20, metadata=read_by(as_whole(0, 1 << 40)))
    """The most log to keep after a snapshot, for followers that still need it and answered in the
    last minute."""
    sessions: int = field(default=10_000, metadata=read_by(as_whole(1, 1 << 20)))
    """How many sessions there may be. A new one replaces the one unused for longest."""
    session_timeout: float = field(default=3600.0, metadata=read_by(as_seconds(1, 31_536_000)))
    """A session ends after this time without a command or a keep-alive."""
    session_results: int = field(default=4096, metadata=read_by(as_whole(1, 1 << 20)))
    """How many results a session keeps for repeated commands."""
    session_result_bytes: int = field(default=1 << 20, metadata=read_by(as_whole(0, 1 << 30)))
    """And how many bytes of them."""
    segment_bytes: int = field(default=16 << 20, metadata=read_by(as_whole(1 << 16, 1 << 30)))
    """The size of the log's files, about."""
    long_queries: int = field(default=4, metadata=read_by(as_whole(1, 8)))
    """How many long queries, such as SQL reports, run at once; at most 8. Further ones wait."""


@frozen
class NodeConfig:
    """All that one node.toml says, checked."""

    path: Path
    node: NodeTable
    listen: ListenTable
    advertise: AdvertiseTable
    members: tuple[MemberTable, ...] = ()
    """The first configuration; empty for a node that waits to be added to a cluster."""
    timings: TimingsTable = TimingsTable()
    limits: LimitsTable = LimitsTable()
    warnings: tuple[str, ...] = ()
    """What is allowed and yet deserves a second look; one sentence each."""
    credentials: NodeCredentials | None = None
    """What `[tls]` says; None without it."""
    encryption: EncryptionTable | None = None

    def read_keys(self) -> Keyring:
        """Fetch the keys that `[encryption]` names, if any; raise BadConfiguration. Blocks."""
        try:
            return self.encryption.read_keys(self.path.parent) if self.encryption else NO_KEYS
        except BadConfiguration as error:
            raise BadConfiguration(f"{self.path}: encryption: {error}") from None

    @property
    def cluster_id(self) -> str | None:
        """The id that bootstrapping from this file gives the cluster [RULES M8].

        32 hexadecimal digits, derived from the cluster's name and its sorted first members
        (ids and peer addresses): nodes that start from the same members agree on it without
        a word. None without members: the node takes the id of the leader that adds it.
        """
        if not self.members:
            return None
        members = sorted([member.id, member.peers] for member in self.members)
        named = json.dumps([self.node.cluster, members], separators=(",", ":"))
        return hashlib.sha256(named.encode()).hexdigest()[:32]

    @property
    def machine_directory(self) -> Path:
        """Where a machine that is durable by itself lives; nothing else uses it."""
        return self.node.data_directory / MACHINE_DIRECTORY

    def limited(self, codec: Codec) -> Codec:
        """Return a copy of `codec` with the smaller limit that it or the file has set."""
        chosen = {codec.limit_bytes, self.limits.command_bytes} - {COMMAND_LIMIT_BYTES}
        limited = copy.copy(codec)
        limited.limit_bytes = min(*(chosen or {COMMAND_LIMIT_BYTES}), self.limits.uncommitted_bytes)
        return limited

    def machine_class(self) -> Callable[..., object]:
        """Import the class that `node.machine` names; raise ValueError, which names the key."""
        added, beside = self.node.machine_path, Path(os.path.abspath(self.path.parent))
        if added != beside and not os.path.isdir(added):
            raise ValueError(f"node.machine_path: {added} is no directory; correct or remove it")
        try:
            return load_machine(self.node.machine, [added, beside])
        except ValueError as error:
            raise ValueError(f"node.machine: {error}") from error

    @property
    def first_configuration(self) -> Configuration:
        """The configuration of the first entry, the same on every first member."""
        return Configuration(
            members=tuple(
                Member(id=member.id, peer_address=member.peers, client_address=member.clients)
                for member in self.members
            )
        )


def read_config(path: str | os.PathLike[str]) -> NodeConfig:
    """Read and check the file at `path`; touch nothing else but the machine's module.

    Raises:
        BadConfiguration: One line that names the file, the key, the value and the remedy.
    """
    return parse_config(_content(Path(path)), path)


def read_tables(path: Path) -> NodeConfig:
    """Do as `read_config` does, without the machine's code and without warnings.

    A command needs only addresses and files, and may run where that code is not installed.
    """
    text = _content(path)
    try:
        return _config(_toml(text), path)
    except ValueError as error:
        raise BadConfiguration(f"{path}: {error}") from error


def parse_config(text: str, path: str | os.PathLike[str]) -> NodeConfig:
    """Check `text` as the content of the file `path`, which need not exist.

    Raises:
        BadConfiguration: As `read_config`.
    """
    path = Path(path)
    try:
        config = _config(_toml(text), path)
        config.machine_class()
        return attrs.evolve(config, warnings=tuple(_warnings(config)))
    except ValueError as error:
        raise BadConfiguration(f"{path}: {error}") from error


def make_machine(config: NodeConfig) -> object:
    """Return a new machine of the class that the file names.

    One that is durable by itself (`IOnDiskStateMachine`) is made with a single argument, the path
    of its directory, a str: it belongs to this machine, and may not be there yet. Others are made
    with none.

    Raises:
        BadConfiguration: it cannot be made so.
    """
    name = config.node.machine
    try:
        kind = config.machine_class()
        if IOnDiskStateMachine.implementedBy(kind):
            return kind(str(config.machine_directory))
        return kind()
    except Exception as error:
        reason = f"{type(error).__name__}: {' '.join(str(error).split())}"
        raise BadConfiguration(
            f"{config.path}: node.machine: {name} cannot be made ({reason}); a class that "
            "implements IOnDiskStateMachine gets its directory, any other no argument"
        ) from error


def _content(path: Path) -> str:
    try:
        with path.open("rb") as file:
            status = os.fstat(file.fileno())
            content = file.read(FILE_BYTES + 1)
    except OSError as error:
        raise BadConfiguration(
            f"{path}: cannot be read: {error.strerror}; `raft init` writes such files"
        ) from error
    if status.st_mode & stat.S_IWOTH:
        raise BadConfiguration(f"{path}: anyone may write to it; run: chmod o-w {path}")
    if len(content) > FILE_BYTES:
        raise BadConfiguration(f"{path}: larger than {FILE_BYTES} bytes; is it the right file?")
    try:
        return decode_text(content)
    except UnicodeDecodeError as error:
        raise BadConfiguration(
            f"{path}: byte {error.start} is not {error.encoding.upper()}; save the file as UTF-8"
        ) from error


def _toml(text: str) -> dict[str, object]:
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("nested too deeply; a node's configuration has two levels") from None
    except ValueError as error:
        raise ValueError(explain(text, error)) from error


def _config(toml: dict[str, object], path: Path) -> NodeConfig:
    refuse_unknown(
        toml,
        ("node", "listen", "advertise", "members", "timings", "limits", "tls", "encryption"),
        "",
    )
    node = read_section(NodeTable, toml, "node")
    for key in ("data_directory", "machine_path"):
        absolute: Any = Path(os.path.abspath(path.parent / os.path.expanduser(getattr(node, key))))
        node = attrs.evolve(node, **{key: absolute})
    listen = read_section(ListenTable, toml, "listen")
    given = read_section(AdvertiseTable, toml, "advertise", {})
    members = tuple(_members(toml.get("members", [])))
    config = NodeConfig(
        path=path,
        node=node,
        listen=listen,
        advertise=_advertised(given, node, listen, members),
        members=members,
        timings=read_section(TimingsTable, toml, "timings", {}),
        limits=read_section(LimitsTable, toml, "limits", {}),
    )
    if "tls" in toml:
        credentials = read_section(TlsTable, toml, "tls").credentials(path.parent, node.cluster)
        config = attrs.evolve(config, credentials=credentials)
    if "encryption" in toml:
        config = attrs.evolve(config, encryption=read_section(EncryptionTable, toml, "encryption"))
    _check_together(config)
    return config


def _members(value: object) -> Iterator[MemberTable]:
    if not isinstance(value, list):
        raise ValueError(
            f"members: expected tables, got {shown(value)}; write [[members]] with two brackets"
        )
    seen: dict[str, str] = {}
    for place, each in enumerate(value, start=1):
        member = read_table(MemberTable, each, f"members[{place}]")
        for key, unique in (
            ("id", f"id {member.id}"),
            ("peers", member.peers),
            ("clients", member.clients),
        ):
            where = f"members[{place}].{key}"
            if unique in seen:
                raise ValueError(
                    f"{where}: {getattr(member, key)!r} stands at {seen[unique]} too; "
                    "every id and every address must be its member's own"
                )
            seen[unique] = where
        yield member


def _advertised(
    given: AdvertiseTable,
    node: NodeTable,
    listen: ListenTable,
    members: Sequence[MemberTable],
) -> AdvertiseTable:
    """Fill what [advertise] leaves out: from this node's own member, else from [listen]."""
    own = next((member for member in members if member.id == node.id), None)
    found: dict[str, str] = {}
    for key in ("peers", "clients"):
        address = getattr(given, key) or (
            getattr(own, key) if own else addresses.derived(getattr(listen, key))
        )
        if not address:
            raise ValueError(
                f"advertise.{key}: missing, and listen.{key} = {shown(getattr(listen, key))} "
                f"names no address that others could dial; add [advertise] with {key} = "
                '"host:port"'
            )
        found[key] = address
    return AdvertiseTable(**found)


def _check_together(config: NodeConfig) -> None:
    timings, limits, listen = config.timings, config.limits, config.listen
    if timings.election_timeout < HEARTBEATS_IN_TIMEOUT * timings.heartbeat:
        raise ValueError(
            f"timings.election_timeout: {timings.election_timeout:g} s is less than "
            f"{HEARTBEATS_IN_TIMEOUT} heartbeats of {timings.heartbeat:g} s, so every late one "
            f"would start an election; set it to {5 * timings.heartbeat:g} or more"
        )
    if limits.uncommitted_bytes < limits.command_bytes:
        raise ValueError(
            f"limits.uncommitted_bytes: {limits.uncommitted_bytes} is less than one command of "
            f"limits.command_bytes = {limits.command_bytes}; raise it to that at least"
        )
    ids = [member.id for member in config.members]
    if ids and config.node.id not in ids:
        raise ValueError(
            f"node.id: {config.node.id!r} is not among the members {', '.join(ids)}"
            f"{nearest(config.node.id, ids)}; add it to [[members]], or leave out all members "
            "for a node that will be added to a running cluster"
        )
    if listen.peers == listen.clients and (
        parse_listen(listen.peers).port or "unix" in listen.peers
    ):
        raise ValueError(f"listen.clients: the same as listen.peers, {listen.peers!r}")
    if listen.http_api and not listen.http:
        raise ValueError('listen.http_api: it needs a port; add http = "tcp:PORT" to [listen]')
    if not listen.allow_plaintext and config.credentials is None:
        _refuse_plaintext(config)


def _refuse_plaintext(config: NodeConfig) -> None:
    listen = config.listen
    opened = [("listen.peers", listen.peers), ("listen.clients", listen.clients)]
    if listen.http:
        opened.append(("listen.http", listen.http))
    used = [(key, endpoint, parse_listen(endpoint)) for key, endpoint in opened]
    for place, member in enumerate(config.members, start=1):
        used.append((f"members[{place}].peers", member.peers, parse_dial(member.peers)))
    for key, endpoint, address in used:
        if address.is_encrypted and (listen.http_api or key != "listen.http"):
            raise ValueError(f"{key}: {endpoint!r} {UNCHECKED_TLS}")
        if not address.is_encrypted and not address.is_private:
            raise ValueError(
                f"{key}: {endpoint!r} would carry plaintext beyond this machine, readable and "
                "writable by anyone on the way; use 127.0.0.1 (for [listen], "
                ":interface=127.0.0.1), add [tls], or set listen.allow_plaintext = true on a "
                "network that you trust"
            )


def _warnings(config: NodeConfig) -> Iterator[str]:
    if config.credentials is not None and config.listen.allow_plaintext:
        yield "with listen.allow_plaintext, anybody may do anything without a certificate"
    if config.encryption and IOnDiskStateMachine.implementedBy(config.machine_class()):
        yield f"[encryption] does not cover the state machine's own {config.machine_directory}"
    count = len(config.members)
    if count and count % 2 == 0:
        yield (
            f"{count} voters tolerate the loss of {(count - 1) // 2}, no more than "
            f"{count - 1} would; use an odd number"
        )
    for key in ("peers", "clients"):
        listen, dialled = getattr(config.listen, key), getattr(config.advertise, key)
        if ":" in parse_dial(dialled).host and listens_on_ipv4(listen):
            yield ipv4_warning(key, listen, dialled)
    for member in config.members:
        if member.id == config.node.id:
            for key in ("peers", "clients"):
                mine, listed = getattr(config.advertise, key), getattr(member, key)
                if mine != listed:
                    yield f"advertise.{key} is {mine}, but [[members]] has {listed} for this node"


def listens_on_ipv4(listen: str) -> bool:
    """Tell whether an endpoint takes no connection to an IPv6 address."""
    opened = parse_listen(listen)
    return opened.kind == "tcp" and ":" not in opened.host


def ipv4_warning(key: str, listen: str, dialled: str) -> str:
    """Say that `listen.key` cannot be reached at the IPv6 address `dialled`."""
    return (
        f"listen.{key} = {shown(listen)} listens on IPv4 alone, and others dial {dialled} on IPv6; "
        f'write {key} = "tcp6:{parse_listen(listen).port}"'
    )
