"""Generation of commented configuration files for new nodes."""

from __future__ import annotations

import ipaddress
import json
import os
import string
import textwrap
from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs
from attrs import frozen

from raft.config.readers import default_as_toml
from raft.config.tables import LimitsTable, ListenTable, NodeTable, TimingsTable
from raft.errors import BadConfiguration

HELP_WIDTH = 98
PORT_END = 65536
CLIENTS_ABOVE_PEERS = 1000
HTTP_ABOVE_PEERS = 2000

HEAD = string.Template("""\
# Node $id of the cluster "$cluster". Start it with:
#
#     $start
#
# Lines such as "# forward = false" are defaults: remove the "# " to change one.
# The page "node.toml" in the manual of txraft explains each key.

[node]
$node
[listen]
# tcp:PORT listens on all IPv4 addresses of this host; tcp6:PORT on the IPv6 ones, and on Linux on
# both.

$listen$tls
${advertised}[advertise]
# The addresses at which others reach this node; by default those in [[members]].
${advertised}peers = "$peers"
${advertised}clients = "$clients"

[timings]
# Times are in seconds.

$timings
[limits]
$limits
""")

TLS = string.Template("""
[tls]
# This node's key and certificate, with authorities.pem beside them. See `raft certs --help`.
certificate = "tls/$id.pem"
# The file with tokens and denied names.
$access
$further""")

FIRST_MEMBERS = """\
# The first members of the cluster, which must be the same in every node's file. They are used only
# to bootstrap the cluster; afterwards `raft member` changes the members. A node records the
# bootstrap beside this file, and then refuses to start without its data. If it cannot write there,
# or if that directory does not last, remove these lines once the cluster is running.
"""

JOINS = """\
# No [[members]]: this node waits to be added to a running cluster. See `raft join --help`.
"""

MEMBER = string.Template("""\

[[members]]
id = "$id"
peers = "$peers"
clients = "$clients"
""")


@frozen
class NodePlace:
    """The id, host and peer port of one new node."""

    id: str
    host: str
    port: int

    @property
    def peers(self) -> str:
        """The address to which other nodes connect."""
        return self._address(self.port)

    @property
    def clients(self) -> str:
        """The address to which clients connect."""
        return self._address(self.port + CLIENTS_ABOVE_PEERS)

    def listen(self, above: int) -> str:
        """Return the endpoint string to listen on at this node's peer port plus `above`."""
        if is_loopback(self.host):
            host = "127.0.0.1" if self.host == "localhost" else self.host
            return f"tcp:{self.port + above}:interface={_quoted(host)}"
        # "tcp" alone would listen on the IPv4 addresses and on no others.
        return f"{'tcp6' if ':' in self.host else 'tcp'}:{self.port + above}"

    def _address(self, port: int) -> str:
        return f"[{self.host}]:{port}" if ":" in self.host else f"tcp:{self.host}:{port}"


def is_loopback(host: str) -> bool:
    """Return whether `host` is `localhost` or a loopback address."""
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def places(nodes: int, base_port: int, hosts: Sequence[str]) -> list[NodePlace]:
    """Assign hosts and ports to nodes 1 to `nodes`: all on a single host, or one per host.

    Raises:
        BadConfiguration: the number of hosts is neither 1 nor `nodes`, or a port would be outside
            [1, 65536).
    """
    if len(hosts) not in (1, nodes):
        raise BadConfiguration(
            f"--host is given {len(hosts)} times for {nodes} nodes; give it once, or once for "
            "each, or correct --nodes"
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
    settings: Mapping[str, Mapping[str, object]] | None = None,
) -> str:
    """Return one node's file; `everyone` lists the first members, and is empty for a joining node.

    `settings` has further values for `node`, `listen`, `timings`, `limits` and `tls`.
    """
    settings = settings or {}
    beyond = not tls and any(not is_loopback(other.host) for other in (place, *everyone))
    node = {
        "id": place.id,
        "cluster": cluster,
        "data_directory": f"{place.id}-data",
        "machine": machine,
        "machine_path": machine_path or None,
    }
    listen: dict[str, object] = {
        "peers": place.listen(0),
        "clients": place.listen(CLIENTS_ABOVE_PEERS),
        # The status page shows the cluster to every visitor, so it listens only on the loopback
        # interface.
        "http": f"tcp:{place.port + HTTP_ABOVE_PEERS}:interface=127.0.0.1",
        "allow_plaintext": beyond or None,
    }
    head = HEAD.substitute(
        id=place.id,
        cluster=cluster,
        start=start,
        node=_keys(NodeTable, {**node, **settings.get("node", {})}),
        listen=_keys(ListenTable, {**listen, **settings.get("listen", {})}),
        timings=_keys(TimingsTable, settings.get("timings", {})),
        limits=_keys(LimitsTable, settings.get("limits", {})),
        peers=_toml(place.peers),
        clients=_toml(place.clients),
        # After [[members]] is removed, the node's address can be derived only from a loopback
        # endpoint. Other nodes need an explicit [advertise].
        advertised="# " if everyone and is_loopback(place.host) else "",
        tls=_tls(place.id, settings.get("tls", {})) if tls else "",
    )
    members = [
        MEMBER.substitute(id=each.id, peers=_toml(each.peers), clients=_toml(each.clients))
        for each in everyone
    ]
    return "".join([head, FIRST_MEMBERS if members else JOINS, *members])


def _tls(id: str, values: Mapping[str, object]) -> str:
    """Render `[tls]` with node `id`'s certificate, and the further keys in `values`."""
    lines = {key: f'{key} = "{_toml(str(value))}"' for key, value in values.items()}
    access = lines.pop("access", '# access = "access.toml"')
    further = "".join(f"{line}\n" for line in lines.values())
    return TLS.substitute(id=id, access=access, further=further)


def _keys(table: type[attrs.AttrsInstance], values: Mapping[str, object]) -> str:
    """Render each key of `table` below its help, with its value or its commented-out default."""
    lines = []
    for key in attrs.fields(table):
        help = key.metadata["help"].replace("`", "")
        value, default = values.get(key.name), default_as_toml(key)
        if isinstance(value, str):
            line = f'{key.name} = "{_toml(value)}"'
        elif value is not None:
            line = f"{key.name} = {json.dumps(value)}"
        elif default:
            line = f"# {key.name} = {default}"
        else:
            help, line = f"{key.name} (not set): {help}", ""
        lines += [f"# {each}" for each in textwrap.wrap(help, HELP_WIDTH, break_on_hyphens=False)]
        lines.append(line)
    return "".join(f"{line}\n" for line in lines if line)


def write_file(path: Path, text: str) -> None:
    """Create a file that everyone may read and only its owner may write.

    Raises FileExistsError instead of overwriting a file.
    """
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
    with os.fdopen(descriptor, "w", encoding="utf-8") as file:
        os.fchmod(descriptor, 0o644)
        file.write(text)


def _quoted(host: str) -> str:
    """Keep a colon (of an IPv6 address) from ending the endpoint string's argument."""
    return host.replace(":", r"\:")


def _toml(text: str) -> str:
    """Escape `text` for use between the quotes of a TOML string."""
    return text.replace("\\", "\\\\").replace('"', '\\"')
