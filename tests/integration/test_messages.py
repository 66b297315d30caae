"""What commands and logs say when something is wrong names the cause, on real nodes."""

from __future__ import annotations

import os
import pwd
import re
import socket
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread
from twisted.internet.utils import getProcessOutputAndValue

from raft.cli import main
from raft.config.node_files import HTTP_ABOVE_PEERS
from raft.testing.processes import ProcessCluster, twistd

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]


async def raft(*words: str) -> tuple[int, str]:
    code = "from raft.cli.main import main; main()"
    out, err, exit_code = await getProcessOutputAndValue(
        twistd()[0], ["-c", code, *words], env=os.environ, stdinBytes=b""
    )
    return exit_code, (out + err).decode()


@pytest_twisted.ensureDeferred
async def test_commands_about_missing_nodes_name_them(
    make_cluster: Callable[..., ProcessCluster],
) -> None:
    cluster = make_cluster(settings={"election_timeout": 1.0})
    await cluster.start()
    first, _, third = cluster.addresses
    assert (await raft("transfer", "node1", "-t", "20", "-e", first))[0] == 0
    node = cluster.node("node1")
    assert len(re.findall(rf"\b{node.place.port}\b", node.log.partition("starts with")[0])) == 1
    assert " object at 0x" not in node.log
    url = f"http://127.0.0.1:{node.place.port + HTTP_ABOVE_PEERS}/metrics"
    with await deferToThread(urllib.request.urlopen, url, timeout=20) as page:
        assert {b"raft_writes_work 1.0\n", b"raft_reads_work 1.0\n"} <= set(page)

    cluster.node("node3").process.kill()
    code, said = await raft("transfer", "node3", "-t", "20", "-e", first)
    assert (code, said.partition(".")[0]) == (
        1,
        "raft: node3 did not take over, and node1 is still the leader",
    )
    # An address is the member's in whichever way it is written.
    _, said = await raft("status", "-e", first, "-e", third.removeprefix("tcp:"))
    assert re.findall(r"(?m)^(\S+) +unreachable", said) == ["node3"]
    # The cause stands below the table, whose columns it would widen.
    assert re.search(r"(?m)^node3 +unreachable +tcp:\S+\nnode3: \w", said), said

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        waiting = f"node7 has not joined yet: the leader has no connection with it at {address}"
        add = ("member", "add", "node7", address, address)
        for words in ((*add, "--wait", "3"), ("member", "remove", "node3")):
            code, said = await raft(*words, "-e", first)
            assert (code, waiting in said) == (1, True), said


def refusal(capsys: pytest.CaptureFixture[str], *words: object) -> str:
    assert main.run([str(word) for word in words]) in (1, 2)
    return "".join(capsys.readouterr())


def test_a_command_without_a_certificate_asks_for_one(tmp_path: Path, capsys) -> None:
    """Both are refused before anything is dialled."""
    main.run(["init", str(tmp_path), "--tls", "--host", "a.invalid"])
    main.run(["init", str(tmp_path), "--join", "4", "--host", "b.invalid"])
    assert "-e ADDRESS --certificate " in capsys.readouterr().out
    join = refusal(capsys, "join", "-c", tmp_path / "node4.toml", "-e", "a.invalid:8001")
    assert "--certificate with an admin's certificate" in join
    assert "give --certificate" in refusal(capsys, "status", "-e", "a.invalid:8001")


def test_a_backup_into_a_missing_directory_names_it(tmp_path: Path, capsys) -> None:
    said = refusal(capsys, "backup", tmp_path / "gone" / "x", "-e", f"unix:{tmp_path}/none")
    assert said == f"raft: {tmp_path / 'gone'} is not a directory; create it first\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to give a directory to another user")
@pytest.mark.parametrize("option", ["--survey", "--dry-run"])
def test_root_is_told_to_recover_as_the_owner(tmp_path: Path, capsys, option: str) -> None:
    (tmp_path / "identity").touch()
    os.chown(tmp_path, pwd.getpwnam("nobody").pw_uid, -1)
    said = refusal(capsys, "recover", option, tmp_path)
    assert said.endswith("run it as user nobody\n")
    assert said.count(str(tmp_path)) == 1


def test_no_summary_of_a_command_is_cut_off(capsys) -> None:
    for group in main.COMMANDS:
        assert main.run([group, "--help"]) == 0
        listed = capsys.readouterr().out.partition("\nCommands:\n")[2].partition("\n\n")[0]
        assert not re.findall(r"(?m)^.*\.\.\.$", listed), group
