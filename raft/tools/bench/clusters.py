"""Clusters under test: one that the benchmark starts, or one that is already running.

async with LocalCluster(task) as target:
    await target.start_load(1000, 64)
    run = await target.measured(3.0)
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from attrs import Factory, define, field
from twisted.internet.defer import Deferred, DeferredList

from raft.client import RaftClient
from raft.errors import BadConfiguration, CommandError, CommandFailed, RaftError
from raft.security.credentials import Credentials
from raft.security.keys import KEY_BYTES
from raft.security.private_files import write_private
from raft.testing.processes import ProcessCluster
from raft.tools.bench.generators import keys
from raft.tools.bench.inside import tac_of
from raft.tools.bench.loaded import TIMEOUT_SECONDS, Loaded, Statuses
from raft.tools.bench.plan import START_SECONDS, Running, Task
from raft.transport.endpoints import require_private

DIRECT_SECONDS = 2.0
FIND_SECONDS = 5.0
"""How long to wait for the cluster to report a leader."""
REMOVAL_ROUNDS = 3
"""The number of cleanup rounds that may have failed deletes. Successful rounds are unlimited."""
LEFT_SHOWN = 1000

NOT_KV = (
    "the cluster's state machine is not the key-value store, which the benchmark needs: name "
    'a cluster with machine = "kv", or omit --endpoint and --config'
)


@define(eq=False)
class ExistingCluster(Loaded):
    """A cluster that is already running. `async with` connects to it, and cleans up afterwards.

    No node is started, stopped or configured. All keys begin with the plan's prefix, so no other
    key is touched, and they are deleted however the run ends. The nodes' resource usage is known
    only from their status.
    """

    _client: RaftClient | None = field(init=False, default=None)
    _members: dict[str, str] = field(init=False, factory=dict)
    """The client address of each member, by id."""
    _written: set[str] = field(init=False, factory=set)
    _forwarders: Sequence[str] = field(init=False, default=())
    """The given addresses, if the leader can be reached only through them."""

    @property
    def directory(self) -> Path:
        """The directory for the load generators' files."""
        return self.task.directory

    @property
    def addresses(self) -> Sequence[str]:
        """The client addresses of the nodes."""
        return self._forwarders or [each for each in self._members.values() if each]

    @property
    def leader_address(self) -> str:
        """The client address of the leader, or of a node that forwards to it."""
        return self._forwarders[0] if self._forwarders else self._members[self.leader]

    @property
    def _running(self) -> Running:
        running = self.task.plan.running
        if running is None:
            raise BadConfiguration(
                "the benchmark was not given a running cluster to measure; this is a bug"
            )
        return running

    async def prepare(self) -> None:
        """Find the leader and the members, without writing anything.

        Raises:
            BadConfiguration: the state machine is not the key-value store, or the leader's address
                requires encryption.
            RaftError: no node answers, or there is no leader.
        """
        self.directory.mkdir(parents=True, exist_ok=True)
        running = self._running
        self._client = client = RaftClient(
            running.addresses,
            reactor=self.task.reactor,
            timeout_seconds=TIMEOUT_SECONDS,
            allow_plaintext=running.allow_plaintext,
            tls=running.tls,
            token=running.token,
        )
        await self._find_leader(client)
        await self._require_kv(client)
        status = await client.status(self.leader)
        listed: Any = status["members"]
        self._members |= {each["id"]: each["client_address"] for each in listed}
        self.nodes = sum(1 for each in listed if each["voter"])
        if status.get("forward"):
            try:
                await client.status(self.leader_address, DIRECT_SECONDS)
            except RaftError:
                self._forwarders = running.addresses

    async def _find_leader(self, client: RaftClient) -> None:
        """Look up the current leader, because some workloads do not follow redirects."""
        self.leader, address = await client.leader(FIND_SECONDS)
        require_private(address, self._running.allow_plaintext or self._running.tls is not None)
        self._members[self.leader] = address

    async def _require_kv(self, client: RaftClient) -> None:
        # No request reports the state machine's type. Any other state machine refuses these
        # queries, or answers them differently.
        try:
            count: Any = await client.read(["count"])
            found: Any = await client.read(["scan", self._running.prefix, 1])
        except (CommandError, CommandFailed) as error:
            raise BadConfiguration(NOT_KV) from error
        if type(count) is not int or type(found) is not list:
            raise BadConfiguration(NOT_KV)
        if found:
            raise BadConfiguration(
                f"the cluster already has keys with the benchmark's prefix, such as {found[0][0]!r}"
            )

    async def start_load(self, outstanding: int, value_bytes: int, **special: object) -> None:
        """Start the load against the current leader, and remember the keys that it may write."""
        if self._client is not None:
            await self._find_leader(self._client)
        self._written |= set(keys(value_bytes, self._running.prefix))
        await super().start_load(outstanding, value_bytes, **special)

    async def statuses(self) -> Statuses:
        """Return each member's status, or None for a member that does not answer."""
        client = self._client
        if client is None:
            return {}
        # Await a separate Deferred. A cancelled DeferredList would treat the cancellation as
        # failures of its members, and fire normally.
        told: Deferred[Any] = Deferred()
        DeferredList(
            [client.status(id, TIMEOUT_SECONDS) for id in self._members], consumeErrors=True
        ).chainDeferred(told)
        answers = await told
        found: dict[str, Mapping[str, object] | None] = {}
        for id, (succeeded, answer) in zip(self._members, answers, strict=True):
            found[id] = answer if succeeded else None
        return found

    async def __aexit__(self, kind: object, *_: object) -> None:
        """Stop the load and delete every key that it wrote.

        Raises:
            RaftError: some keys could not be deleted, and no other error is propagating.
        """
        try:
            await super().close()
            if kind is None:
                await self._remove()
            else:
                # Do not let a cleanup failure hide the original error.
                with suppress(RaftError):
                    await self._remove()
        finally:
            await self.close()

    async def close(self) -> None:
        """Stop the load and close the connections."""
        await super().close()
        if self._client is not None:
            client, self._client = self._client, None
            await client.close()

    async def _remove(self) -> None:
        client, prefix = self._client, self._running.prefix
        if client is None or not self._written:
            return
        self.task.note("deleting the benchmark's keys")
        # Write first: once this write is acknowledged, the scan sees all earlier ones.
        left: list[str] = [min(self._written)]
        failed = 0
        while failed < REMOVAL_ROUNDS:
            ends: Any = await DeferredList(
                [client.write(["delete", key]) for key in left], consumeErrors=True
            )
            found: Any = await client.read(["scan", prefix, LEFT_SHOWN])
            if not all(succeeded for succeeded, _ in ends):
                failed += 1
            elif not found:
                self._written.clear()
                return
            left = [key for key, _ in found] or left
        raise RaftError(
            "the benchmark could not remove all of its keys; some are left that begin with "
            f"{prefix!r}, such as {left[0]!r}: list them with raft kv scan {prefix}, and remove "
            "them with raft kv delete"
        )


@define(eq=False)
class LocalCluster(Loaded):
    """Node processes on this host, and their load. `async with` starts and stops them all.

    Attributes:
        settings: the settings that differ from the defaults on every node.
        name: the name of the directory that holds the nodes' files.
    """

    settings: Mapping[str, object] = Factory(dict)
    name: str = "cluster"
    cluster: ProcessCluster = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.cluster = ProcessCluster(
            self.directory,
            self.nodes,
            settings=self.settings,
            reactor=self.task.reactor,
            tls=self.task.plan.tls,
        )
        if self.task.plan.encrypt:
            write_private(self.directory / "data.keys", secrets.token_hex(KEY_BYTES).encode())
            for node in self.cluster.nodes.values():
                with node.config_path.open("a", encoding="utf-8") as file:
                    file.write('\n[encryption]\nkey_file = "data.keys"\n')
        if self.task.workload.target == "inside":
            for node in self.cluster.nodes.values():
                tac = self.directory / f"{node.id}.tac"
                tac.write_text(tac_of(str(node.config_path), str(self.socket(node.id))), "utf-8")
                node.arguments = ["-y", str(tac)]

    @property
    def directory(self) -> Path:
        """The directory that holds the nodes' files."""
        return self.task.directory / self.name

    @property
    def addresses(self) -> Sequence[str]:
        """The client addresses of the nodes."""
        return self.cluster.addresses

    @property
    def leader_address(self) -> str:
        """The client address of the leader."""
        return self.cluster.node(self.leader).address

    @property
    def credentials(self) -> Credentials | None:
        """The TLS credentials of a writer, or None without TLS."""
        return self.cluster.credentials("writer") if self.task.plan.tls else None

    @property
    def pids(self) -> dict[str, int]:
        """The process id of each node."""
        nodes = self.cluster.nodes.values()
        return {node.id: node.process.pid for node in nodes if node.process is not None}

    async def __aenter__(self) -> LocalCluster:
        """Start every node.

        Raises:
            Timeout: no leader was elected. All started processes have been stopped.
        """
        # This override only narrows the return type, for workloads that kill and restart nodes.
        await super().__aenter__()
        return self

    async def prepare(self) -> None:
        """Start every node, and wait for a leader and until all have applied the same entries."""
        self.leader = await self.cluster.start(START_SECONDS)
        await self.cluster.wait_until_equal(1)

    async def find_leader(self) -> None:
        """Aim the next load at the present leader. Call it while no load runs."""
        leader = await self.cluster.wait_for_leader(START_SECONDS)
        if leader != self.leader and self.task.workload.target == "inside" and self._loaders:
            self._loaders.pop().close()
        self.leader = leader

    async def close(self) -> None:
        """Stop the load and every node, and delete their files."""
        await super().close()
        await self.cluster.stop()
        # The next cluster may need the space.
        shutil.rmtree(self.directory, ignore_errors=True)

    async def statuses(self) -> Statuses:
        """Return each node's status, or None for a node that does not answer."""
        return await self.cluster.statuses()

    async def number(self, id: str, key: str) -> int:
        """Return the integer `key` from a node's status, or -1 without that key or an answer."""
        status = await self.cluster.status(id)
        return -1 if status is None else int(str(status.get(key, -1)))


def cluster_for(task: Task) -> Loaded:
    """Return the cluster to benchmark, new or already running, to be entered with `async with`."""
    return LocalCluster(task) if task.plan.running is None else ExistingCluster(task)
