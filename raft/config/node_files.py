"""The configuration files of new nodes, each line explained."""

from __future__ import annotations

import ipaddress
import os
import string
from collections.abc import Sequence
from pathlib import Path

from attrs import frozen

from raft.errors import BadConfiguration

PORT_END = 65536
CLIENTS_ABOVE_PEERS = 1000
HTTP_ABOVE_PEERS = 2000

HEAD = string.Template("""\
# Node $id of the cluster "$cluster". Start it with:
#
#     $start
#
# Lines such as "# forward = false" are defaults: remove the "# " to change one.
# docs/reference/configuration.md of the project explains each key.

[node]
# This node's name, unique in the cluster.
id = "$id"
# The cluster's name; the same in the files of all its nodes.
cluster = "$cluster"
# Holds the log and the snapshots; relative to this file. Never shared by two nodes.
data_directory = "$id-data"
# The state machine: "kv", "coordination", "sqlite", "echo", "stack", or a class of yours as
# "package.module:ClassName".
machine = "$machine"
# A directory with its module, if that is neither installed nor beside this file.
${has_path}machine_path = "$machine_path"
# Pass writes on to the leader, instead of naming the leader to the client.
# forward = false
# Fetch from the other nodes what a damaged log lacks, instead of refusing to start.
# repair = false

[listen]
# Endpoints that this node opens: for the other nodes, for clients, for a web page with metrics.
# tcp:PORT listens on all IPv4 addresses of this machine; tcp6:PORT on the IPv6 ones, and on
# Linux on both.
peers = "$listen_peers"
clients = "$listen_clients"
http = "$listen_http"
# More host names under which the web page answers, for probes and proxies.
# http_hosts = []
# Take writes and reads as JSON under /v1/ of the web server.
# http_api = false
# Without encryption, anyone on the way can read and change what is sent. It is refused on
# anything but this machine itself unless you allow it, for a network that you trust.
${plaintext}allow_plaintext = ${allowed}
${tls}
${advertised}[advertise]
# The addresses at which others reach this node, if they are not those in [[members]].
${advertised}peers = "$peers"
${advertised}clients = "$clients"

[timings]
# In seconds. How often the leader reports to the others.
# heartbeat = 0.06
# After this time without a leader, or up to twice as long, a node stands for election.
# election_timeout = 0.3
# A request without an answer by then fails.
# request_timeout = 3.0
# How many times as fast one node's clock may run as another's; 0 turns `lease` reads off.
# clock_drift = 0
# A leader hands over if its syncs, or pauses of its process, keep taking more than half the
# election timeout; the keys slow_disk and slow_reactor set other times.
# A leader whose disk saves nothing for this long steps down.
# disk_timeout = 2.0
# A leader that is in one call of its state machine for this long is replaced.
# busy_timeout = 10.0

[limits]
# In bytes: the largest command, and how much may wait to be committed.
# command_bytes = 4_194_304
# uncommitted_bytes = 67_108_864
# Take a snapshot when the log since the last one is this many times as large as that snapshot, and
# has at least this many bytes; or after this many entries. 0 turns either off.
# snapshot_factor = 4
# snapshot_floor_bytes = 67_108_864
# snapshot_entries = 1_000_000
# The most bytes a second for snapshots that this node sends; 0 means no limit.
# snapshot_bytes_per_second = 0
# The most log to keep after a snapshot, for followers that still need it.
# trailing_bytes = 268_435_456
# In a session, a repeated command takes effect once: how many sessions there may be, after how many
# seconds without use one ends, and how many results, and bytes of them, each keeps.
# sessions = 10_000
# session_timeout = 3600
# session_results = 4096
# session_result_bytes = 1_048_576
# The size of the log's files, about.
# segment_bytes = 16_777_216
# How many long queries, such as SQL reports, run at once.
# long_queries = 4

""")

TLS = string.Template("""
[tls]
# This node's key and certificate, with authorities.pem beside them. See `raft certs --help`.
certificate = "tls/$id.pem"
# Tokens, and names that are shut out.
# access = "access.toml"
""")

FOUNDERS = """\
# The first members of the cluster, the same lines in every node's file. They found the cluster and
# have no effect afterwards: `raft member` changes the members. Remove these lines once the cluster
# runs. Without them, nodes that lose their data cannot found it again.
"""

JOINS = """\
# No [[members]]: this node waits until a running cluster takes it in. See `raft join --help`.
"""

MEMBER = string.Template("""\

[[members]]
id = "$id"
peers = "$peers"
clients = "$clients"
""")


@frozen
class NodePlace:
    """Where one node of the new cluster is to be."""

    id: str
    host: str
    port: int

    @property
    def peers(self) -> str:
        """The address that the other nodes dial."""
        return self._address(self.port)

    @property
    def clients(self) -> str:
        """The address that clients dial."""
        return self._address(self.port + CLIENTS_ABOVE_PEERS)

    def listen(self, above: int) -> str:
        """Return the endpoint to open, `above` the port for peers."""
        if is_loopback(self.host):
            host = "127.0.0.1" if self.host == "localhost" else self.host
            return f"tcp:{self.port + above}:interface={_quoted(host)}"
        # "tcp" alone would listen on the IPv4 addresses and on no others.
        return f"{'tcp6' if ':' in self.host else 'tcp'}:{self.port + above}"

    def _address(self, port: int) -> str:
        return f"[{self.host}]:{port}" if ":" in self.host else f"tcp:{self.host}:{port}"


def is_loopback(host: str) -> bool:
    """Tell whether `host` is this machine and nothing else."""
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def places(nodes: int, base_port: int, hosts: Sequence[str]) -> list[NodePlace]:
    """Spread nodes 1 to `nodes` over `hosts`: all on the one host, or one on each.

    Raises:
        BadConfiguration: The hosts are neither one nor as many as the nodes, or a port would
            not be in [1, 65536).
    """
    if len(hosts) not in (1, nodes):
        raise BadConfiguration(
            f"--host is given {len(hosts)} times for {nodes} nodes; give it once, or once for each"
        )
    shared = len(hosts) == 1
    highest = base_port + HTTP_ABOVE_PEERS + (nodes if shared else 1)
    if highest >= PORT_END:
        raise BadConfiguration(
            f"--base-port {base_port} would need port {highest}; the highest is {PORT_END - 1}"
        )
    return [
        NodePlace(
            id=f"node{number}",
            host=hosts[0] if shared else hosts[number - 1],
            port=base_port + (number if shared else 1),
        )
        for number in range(1, nodes + 1)
    ]


def content(
    place: NodePlace,
    everyone: Sequence[NodePlace],
    cluster: str,
    machine: str,
    start: str,
    tls: bool = False,
    machine_path: str = "",
) -> str:
    """Return the text of one node's file; `everyone` are the first members, or none of them."""
    beyond = not tls and any(not is_loopback(other.host) for other in (place, *everyone))
    head = HEAD.substitute(
        id=place.id,
        cluster=cluster,
        machine=machine,
        has_path="" if machine_path else "# ",
        machine_path=_toml(machine_path or "."),
        start=start,
        listen_peers=_toml(place.listen(0)),
        listen_clients=_toml(place.listen(CLIENTS_ABOVE_PEERS)),
        # The web page shows the cluster to every visitor, so it stays on the machine.
        listen_http=f"tcp:{place.port + HTTP_ABOVE_PEERS}:interface=127.0.0.1",
        peers=_toml(place.peers),
        clients=_toml(place.clients),
        # If no member is listed, nothing else tells where this one is.
        advertised="# " if everyone else "",
        tls=TLS.substitute(id=place.id) if tls else "",
        plaintext="" if beyond else "# ",
        allowed="true" if beyond else "false",
    )
    members = [
        MEMBER.substitute(id=each.id, peers=_toml(each.peers), clients=_toml(each.clients))
        for each in everyone
    ]
    return "".join([head, FOUNDERS if members else JOINS, *members])


def write_file(path: Path, text: str) -> None:
    """Write a new file that others may read and none but its owner may change."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
    with os.fdopen(descriptor, "w", encoding="utf-8") as file:
        os.fchmod(descriptor, 0o644)
        file.write(text)


def _quoted(host: str) -> str:
    """Keep a colon (of an IPv6 address) from ending the endpoint string's argument."""
    return host.replace(":", r"\:")


def _toml(text: str) -> str:
    """Return what stands between the quotes of a TOML string."""
    return text.replace("\\", "\\\\").replace('"', '\\"')
