"""The blocking client against real nodes."""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from raft import Credentials, errors
from raft.blocking import BlockingClient
from raft.blocking.channel import Channel
from raft.blocking.tls import own_name
from raft.cli.certs import authority_in
from raft.security.names import Principal
from raft.security.private_files import write_private
from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120)]

PATIENT: dict[str, Any] = {"timeout_seconds": 30, "connect_timeout_seconds": 30}


@pytest.fixture(scope="module")
def long_lived(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """The nodes of `shared`; tests here count on a leader that stays on a busy computer."""
    cluster = ProcessCluster(tmp_path_factory.mktemp("calm"), settings={"election_timeout": 2.0})
    yield cluster
    cluster.destroy()


def client_of(cluster: ProcessCluster, **options: Any) -> BlockingClient:
    return BlockingClient(cluster.addresses, **PATIENT | options)


def lose_answers(monkeypatch: pytest.MonkeyPatch, count: int, then: Any = lambda: None) -> None:
    """Let the node carry out writes whose answers never arrive."""
    ask, left = Channel.ask, iter(range(count))

    async def lossy(channel: Channel, body: bytes, *rest: Any) -> Any:
        answer = await ask(channel, body, *rest)
        if b"_command\0\5Write" in body and next(left, None) is not None:
            channel.close()
            then()
            raise errors.OutcomeUnknown("lost")
        return answer

    monkeypatch.setattr(Channel, "ask", lossy)


def end_session(cluster: ProcessCluster, client: BlockingClient) -> None:
    with client_of(cluster, session=client.session) as other:
        other.read(["count"])


def test_it_finds_the_leader_through_any_node(shared: ProcessCluster) -> None:
    for id, node in shared.nodes.items():
        with BlockingClient(node.address, monotonic=True, **PATIENT) as client:
            written = client.write_indexed(["set", "blocking", id * 50_000])
            read = client.read_indexed(["get", "blocking"], consistency="bounded", max_age=60)
            assert read.value == id * 50_000
            assert read.index >= written.index > 0
            assert client.status(id)["id"] == id
            assert client.leader_status()["role"] == "leader"
    with pytest.raises(errors.NotAppended, match="closed"):
        client.leader()


def test_a_plain_read_goes_to_the_leader(shared: ProcessCluster) -> None:
    for node in shared.nodes.values():
        with BlockingClient(node.address, **PATIENT) as client:
            client.read(["count"])
            assert client.status()["role"] == "leader"


def test_refusals_are_those_of_the_other_client(shared: ProcessCluster) -> None:
    with client_of(shared) as client:
        for command, error in (
            (["nonsense"], errors.CommandError),
            (object(), errors.BadCommand),
            (bytes(5 << 20), errors.CommandTooLarge),
        ):
            with pytest.raises(error):
                client.write(command)
        with pytest.raises(errors.NotFound, match="members are node1"):
            client.status("nobody")
        with pytest.raises(errors.BadConfiguration):
            client.transfer_leadership("nobody")
        assert client.status()["refusals"]["BAD_CONFIGURATION"]
        assert client.write(["cas", "after refusals", None, 1])
    with client_of(shared, cluster_id="f" * 32) as client, pytest.raises(errors.Timeout) as caught:
        client.write(["set", "a", 1], 2)
    assert not caught.value.appended
    assert isinstance(caught.value.__cause__, errors.PeerRefused)


def test_a_write_without_an_answer_takes_effect_once(
    shared: ProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client_of(shared) as client, client_of(shared, sessions=False) as bare:
        lose_answers(monkeypatch, 2)
        assert client.write(["cas", "once", None, 1]) is True
        lose_answers(monkeypatch, 1)
        with pytest.raises(errors.OutcomeUnknown):
            bare.write(["cas", "once", 1, 2])
        lose_answers(monkeypatch, 10_000)
        with pytest.raises(errors.Timeout) as caught:
            client.write(["cas", "once", 2, 3], 0.5)
        assert caught.value.appended


def test_a_session_that_is_gone_is_replaced_unless_a_copy_may_count(
    shared: ProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with client_of(shared) as client:
        first = client.open_session()
        end_session(shared, client)
        assert client.write(["cas", "gone", None, 1])
        assert client.open_session().id != first.id
        lose_answers(monkeypatch, 1, lambda: end_session(shared, client))
        with pytest.raises(errors.OutcomeUnknown):
            client.write(["cas", "gone", 1, 2])
    with client_of(shared, session=first) as client, pytest.raises(errors.OutcomeUnknown):
        client.write(["cas", "gone", 2, 3])


def test_a_saved_session_repeats_a_write_after_a_restart(shared: ProcessCluster) -> None:
    client = client_of(shared)
    saved = client.open_session()
    assert client.write(["cas", "saved", None, 1])
    client.close(keep_session=True)
    with client_of(shared, session=saved) as client:
        assert [client.write(["cas", "saved", None, 1]) for _ in range(2)] == [True, False]


FORKS = """
import os, sys
from raft.blocking import BlockingClient
with BlockingClient(sys.argv[1:], timeout_seconds=30) as client:
    client.write(["set", "fork/before", 1])
    if child := os.fork():
        os.waitpid(child, 0)
    client.write(["set", "fork/parent" if child else "fork/child", 1])
    if child:
        print(len(client.read(["scan", "fork/", 9])), "twisted" in sys.modules)
    else:
        os._exit(0)
"""


def test_a_child_has_numbers_of_its_own_and_nobody_imports_twisted(shared: ProcessCluster) -> None:
    command = [sys.executable, "-c", FORKS, *shared.addresses]
    assert subprocess.check_output(command, timeout=60) == b"3 False\n"


def test_threads_go_on_past_a_leader_that_hangs_and_one_that_dies(cluster: ProcessCluster) -> None:
    counts, ending = [0, 0], False

    def count(at: int) -> None:
        while not ending:
            assert client.write(["cas", str(at), counts[at] or None, counts[at] + 1])
            counts[at] += 1
            time.sleep(0.001)

    with client_of(cluster, connect_timeout_seconds=1) as client, ThreadPoolExecutor(2) as pool:
        threads = [pool.submit(count, at) for at in range(2)]
        try:
            for fault in (cluster.pause, cluster.kill):
                leader, _ = client.leader()
                fault(leader)
                goal = sum(counts) + 20
                while sum(counts) < goal and not any(each.done() for each in threads):
                    time.sleep(0.01)
                cluster.resume(leader)
        finally:
            ending = True
        assert [each.result() for each in threads] == [None, None]


@pytest.mark.parametrize("said", [b"", b"HTTP/1.1 400 Bad Request\r\n\r\n"])
def test_what_is_no_node_gets_no_command(said: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as pool:
        client = BlockingClient(f"127.0.0.1:{server.getsockname()[1]}", sessions=False)
        writing = pool.submit(client.write, "secret", 0.5)
        with server.accept()[0] as connection:
            connection.sendall(said)
            error = writing.exception()
            assert b"secret" not in connection.recv(4096)
        client.close()
    assert isinstance(error, errors.Timeout)
    assert not error.appended


def test_a_node_of_another_cluster_under_the_same_authority_is_told_nothing(
    make_cluster: Any,
) -> None:
    cluster = make_cluster(size=1, tls=True)
    cluster.start_processes()
    with client_of(cluster, tls=cluster.credentials("admin")) as client:
        client.leader()
    _, authority = authority_in(cluster.directory)
    path = Path(cluster.credentials("admin").certificate).with_name("other.pem")
    # With 128 bytes the length of a name takes another form.
    for length in (1, 49, 50, 51, 56, 64):
        name = Principal("o" * 64, "admin", "x" * length)
        write_private(path, authority.issue(name, []))
        assert own_name(str(path)) == name
    client = client_of(cluster, tls=Credentials(path))
    with client, pytest.raises(errors.PeerRefused, match="for the cluster demo, not for ooo"):
        client.status(cluster.addresses[0])
