"""The guides' examples for Twisted's own tools: pytest-twisted, a daemon, and plain AMP."""

from __future__ import annotations

import contextlib
import grp
import os
import pwd
import re
import shlex
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import pytest_twisted

from raft.testing.processes import twistd
from tests.docs.transcripts import Command, Session, chunks, steps
from tests.node.running import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]

GUIDES = Path(__file__).parents[2] / "docs" / "howto"


def section(guide: str, heading: str) -> str:
    _, rest = (GUIDES / guide).read_text("utf-8").split(f"\n## {heading}\n")
    return rest.partition("\n## ")[0]


def blocks(text: str, wanted: str) -> list[str]:
    return ["\n".join(lines) for _, language, lines in chunks(text) if language == wanted]


def is_running(pid: int) -> bool:
    """A daemon stays a zombie in a container whose first process reaps no orphans."""
    try:
        return "State:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


@pytest.fixture
def session() -> Iterator[Session]:
    """A session in a directory that other users can reach, unlike `tmp_path` and maybe TMPDIR."""
    with tempfile.TemporaryDirectory(dir="/tmp") as top:
        made = Session(Path(top, "work"))
        made.directory.mkdir()
        for directory in (Path(top), made.directory):
            directory.chmod(0o755)
        yield made
        made.close()


@pytest.fixture
def pidfile(session: Session) -> Iterator[Path]:
    """The guide's pid file. A daemon that a failed test leaves is killed."""
    path = session.directory / "run/raft/node1.pid"
    yield path
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        os.kill(int(path.read_text()), signal.SIGKILL)


@pytest_twisted.ensureDeferred
async def test_the_example_for_pytest_twisted_passes(session: Session) -> None:
    """The transcript of the whole guide runs only in the deep tier."""
    found = steps(section("test-state-machine.md", "Test with pytest-twisted"))
    assert isinstance(found[-1], Command)
    await session.perform(found)


def test_the_plain_amp_client_imports_nothing_of_txraft() -> None:
    """`test_transcripts.py` runs it against a node."""
    (program,) = blocks((GUIDES / "../reference/plain-amp.md").read_text("utf-8"), "python")
    imported = re.findall(r"^\s*(?:from|import) (\w+)", program, re.MULTILINE)
    assert set(imported) == {"sys", "msgpack", "twisted"}


@pytest.mark.skipif(sys.platform != "linux", reason="reads the daemon's user from /proc")
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to start a daemon as another user")
@pytest_twisted.ensureDeferred
async def test_the_daemon_runs_as_its_user(session: Session, pidfile: Path) -> None:
    root, user = session.directory, pwd.getpwnam("nobody")
    start, stop = blocks(section("deploy.md", "As a daemon"), "sh")

    async def run(script: str) -> str:
        """Run commands with the guide's paths below `root`, and `nobody` as its user."""
        script = re.sub(r"/(etc|run|var/\w+)/raft", rf"{root}\g<0>", script)
        script = re.sub(r"(-o|--uid) raft", rf"\1 {user.pw_name}", script)
        script = re.sub(r"(-g|--gid) raft", rf"\1 {grp.getgrgid(user.pw_gid).gr_name}", script)
        script = script.replace("/opt/raft/bin/twistd", shlex.join(twistd()))
        # The session would take digits in a path for a port, but does not read this file.
        (root / "script").write_text(script)
        printed, code = await session.run("umask 022; sh -e script")
        assert code == 0, f"{script}\n{printed}"
        return printed

    await run(f"raft init /etc/raft --nodes 1 --base-port {session.base_port}")
    await run("sed -i 's|node1-data|/var/lib/raft/node1|' /etc/raft/node1.toml")
    await run(start)

    pid = int(pidfile.read_text())
    status = Path(f"/proc/{pid}/status").read_text()
    for key, id in (("Uid", user.pw_uid), ("Gid", user.pw_gid)):
        assert f"{key}:\t{id}\t{id}\t{id}\t{id}\n" in status
    await run("raft kv set colour green -t 20 -c /etc/raft/node1.toml")
    assert "green" in await run("raft kv get colour -t 20 -c /etc/raft/node1.toml")

    await run(stop)
    await until(lambda: not is_running(pid), 20.0)
    assert not pidfile.exists()
    data = root / "var/lib/raft/node1"
    assert list(data.glob("*.wal"))
    owners = {(each.stat().st_uid, each.stat().st_gid) for each in (data, *data.rglob("*"))}
    assert owners == {(user.pw_uid, user.pw_gid)}
    log = (root / "var/log/raft/node1.log").read_text()
    assert "Server Shut Down" in log
    assert not re.search("Traceback|cannot be rotated", log), log
