"""The parameters of a benchmark: `Plan` for all workloads, and `Task` for one of them."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from attrs import field, frozen

from raft.security.credentials import Credentials
from raft.tools.bench.workloads import Workload

START_SECONDS = 30.0
"""How long a cluster may take to elect its first leader, or a node to answer after a start."""

Row = dict[str, Any]
"""One line of the table and of `--json`."""


@frozen
class Running:
    """An existing cluster to be measured, instead of one that the benchmark starts.

    Attributes:
        addresses: the client addresses of some of its nodes. The others are discovered.
        prefix: the prefix of all keys that the benchmark writes, and deletes at the end.
        allow_plaintext: whether unencrypted connections to other hosts are allowed.
        tls: the TLS credentials, used together with `token`. The writer role is sufficient.
    """

    addresses: tuple[str, ...]
    prefix: str
    allow_plaintext: bool = False
    tls: Credentials | None = None
    token: str = field(default="", repr=False)


@frozen
class Plan:
    """The parameters that apply to all workloads. Times are in seconds.

    Attributes:
        runs: how often each point is measured. The medians are reported.
        seconds: the duration of each run.
        warm_up_seconds: how long the load runs before the first run.
        connections: the total number of connections in W2, W4c and W10c.
        clients: the total number of clients in W10.
        load_processes: the number of processes that generate the load of W2, W4c and W10.
        kills: how often W7 kills the leader.
        nodes: the cluster size, except in W9, which uses `sizes`.
        entries: the number of entries that a restart replays, or that a follower lags, in W8.
        megabytes: the size of the snapshot that W8s installs, in MB (10^6 bytes).
        growth: W9 writes 10 to this power of entries.
        sizes: the cluster sizes that W9 measures.
        running: the existing cluster to measure. If None, each workload starts a new cluster.
        tls: whether new clusters use mutual TLS.
        encrypt: whether new clusters encrypt their logs and snapshots.
    """

    runs: int = 3
    seconds: float = 3.0
    warm_up_seconds: float = 1.0
    connections: int = 100
    clients: int = 8
    load_processes: int = 1
    kills: int = 20
    nodes: int = 3
    entries: int = 200_000
    megabytes: int = 32
    growth: int = 6
    sizes: tuple[int, ...] = (3, 5, 7)
    running: Running | None = None
    tls: bool = False
    encrypt: bool = False


@frozen
class Task:
    """One workload to be measured.

    Attributes:
        reactor: the reactor to run on.
        directory: the directory for its clusters' files, which is created if needed.
        workload: what to measure.
        plan: the parameters of the measurement.
        note: called with each progress message.
    """

    reactor: Any
    directory: Path
    workload: Workload
    plan: Plan
    note: Callable[[str], object]
