"""`raft lock` and `raft watch` in a shell script: real processes, signals and terminals."""

from __future__ import annotations

import os
import pty
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from raft.blocking import BlockingClient
from raft.cli import main
from raft.coordination.cli import lock_guard
from raft.testing.processes import ProcessCluster

RAFT = (sys.executable, "-c", "from raft.cli.main import main; main()")
WAIT_SECONDS = 60
WORKER = "sh -c 'echo $$ > worker; exec sleep 100'"

integration = pytest.mark.integration
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux adopts orphans")


def until(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + WAIT_SECONDS
    while not (found := condition()):
        assert time.monotonic() < deadline, "it never happened"
        time.sleep(0.01)
    return found


def line_in(name: str) -> str:
    until(lambda: Path(name).exists() and Path(name).read_text().endswith("\n"))
    return Path(name).read_text().strip()


def is_alive(pid: int) -> bool:
    return pid in lock_guard._process_table()


def parent_of(pid: int) -> int:
    return lock_guard._process_table()[pid][0]


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    cluster = ProcessCluster(tmp_path_factory.mktemp("one"), 1, machine="coordination")
    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses) as client:
            client.read(["usage"], WAIT_SECONDS)
        yield cluster.addresses[0]
    finally:
        cluster.destroy()


class Shell:
    """Starts `raft lock` in sessions of its own, all for one lock."""

    def __init__(self, address: str, name: str) -> None:
        self.address, self.name = address, name
        self.words = [*RAFT, "lock", name, "-e", address, "-t", str(WAIT_SECONDS)]
        self.started: list[subprocess.Popen[bytes]] = []

    def start(self, words: list[str], **more: Any) -> subprocess.Popen[bytes]:
        self.started.append(subprocess.Popen(words, start_new_session=True, **more))
        return self.started[-1]

    def lock(self, script: str, *options: str, ttl: int = 60) -> subprocess.Popen[bytes]:
        return self.start([*self.words, "--ttl", str(ttl), *options, "--", "sh", "-c", script])

    def row(self) -> Any:
        """Return name, size, tokens, leases and waiters of the lock; None if it is free."""
        with BlockingClient(self.address) as client:
            rows: Any = client.read(["locks", 1000], WAIT_SECONDS)
        return next((row for row in rows if row[0] == self.name), None)


@pytest.fixture
def shell(address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    monkeypatch.chdir(tmp_path)
    made = Shell(address, tmp_path.name)
    yield made
    for process in made.started:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.mark.parametrize(
    "line",
    ["job echo -t 5", "job --ttl 3 df -h", "-e a:1 job git log -- file", "job true --no-wait"],
)
def test_no_argument_of_the_command_is_taken_for_an_option(
    line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["lock", *line.split()]) == 2
    assert "put -- before the command" in capsys.readouterr().err


@integration
def test_wait_also_limits_the_wait_for_a_cluster_that_is_down(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["lock", "job", "-e", f"unix:{tmp_path}/none", "--wait", "0.5", "-t", "600", "true"]
    assert main.run(words) not in (0, 75)
    said = capsys.readouterr().err
    assert " 1 s" in said
    assert "--timeout" in said


@integration
def test_another_cluster_in_the_environment_gets_a_warning(shell: Shell) -> None:
    for endpoints, is_warned in (("unix:other", True), (shell.address, False), ("", False)):
        environment = os.environ | {"RAFT_ENDPOINTS": endpoints}
        words = [*shell.words, "--", "true"]
        done = subprocess.run(words, env=environment, capture_output=True, check=True)
        assert (b"will use unix:other" in done.stderr, bool(done.stderr)) == (is_warned, is_warned)


@integration
def test_a_watch_does_not_wait_for_a_revision_of_another_history(shell: Shell) -> None:
    words = [*RAFT, "watch", "w/", "--after", "999999", "-e", shell.address]
    assert shell.start(words).wait(WAIT_SECONDS / 6) == 4
    with Path("out").open("w") as out:
        shell.start([*words, "--reload"], stdout=out)
    assert '"reset": true' in line_in("out")


@integration
def test_the_command_inherits_what_it_would_without_the_lock(shell: Shell) -> None:
    """Arguments, descriptors, environment and ignored signals; and it needs no `#!`."""
    Path("job").write_text(
        'printf "%s|" "$@"; cat <&7; env | grep -av "^RAFT_LOCK_\\|^_=" | sort; ls /dev/fd\n'
        "kill -HUP $$; yes | head -1; exit 9\n"
    )
    Path("job").chmod(0o755)
    Path("rows").write_text("rows\n")
    environment = {**os.environb, b"LANG": b"C", b"ODD": b"\xff \n"}
    for name in (b"LC_ALL", b"LC_CTYPE"):
        environment.pop(name, None)
    caller = ["sh", "-c", "trap '' HUP; \"$@\" ./job -t '' -- \"$ODD\" 7<rows 2>&1", "sh"]
    plain, locked = (
        subprocess.run([*caller, *words], env=environment, stdout=subprocess.PIPE)
        for words in ([], [*shell.words, "--"])
    )
    assert plain.stdout.startswith(b"-t||--|\xff \n|rows\n")
    assert (locked.returncode, locked.stdout) == (9, plain.stdout)


@integration
def test_the_command_has_the_terminal_and_ctrl_c_ends_the_calling_script(shell: Shell) -> None:
    keyboard, terminal = pty.openpty()
    job = "read word </dev/tty; echo $word >seen; exec sleep 100"
    # The first terminal that the leader of a session opens becomes its own.
    script = f"exec <>{os.ttyname(terminal)}; \"$@\" -- sh -c '{job}'; touch went-on"
    try:
        caller = shell.start(["bash", "-c", script, "bash", *shell.words])
        os.write(keyboard, b"typed\n")
        assert line_in("seen") == "typed"
        os.write(keyboard, b"\x03")
        assert caller.wait(WAIT_SECONDS) == -signal.SIGINT
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert (Path("went-on").exists(), shell.row()) == (False, None)


@integration
def test_ctrl_c_ends_the_wait_for_the_lock_by_its_signal(shell: Shell) -> None:
    shell.lock(WORKER)
    line_in("worker")
    waiting = shell.lock("touch ran")
    until(lambda: shell.row()[4])
    waiting.send_signal(signal.SIGINT)
    assert (waiting.wait(WAIT_SECONDS), shell.row()[4]) == (-signal.SIGINT, 0)


COUNTER = """
import os, signal
numbers = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers | {signal.SIGALRM})
print(0, flush=True)
while (number := signal.sigwait(numbers | {signal.SIGALRM})) != signal.SIGALRM:
    print(int(number), flush=True)
"""


@integration
def test_a_signal_arrives_once_whether_the_process_or_its_group_got_it(shell: Shell) -> None:
    with shell.start(
        [*shell.words, "--", sys.executable, "-c", COUNTER], stdout=subprocess.PIPE
    ) as locked:
        try:
            assert locked.stdout.readline() == b"0\n"
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1):
                # SIGUSR2 takes the same way behind a second copy, so none is still to come.
                for send, sent in (
                    (os.killpg, number),
                    (os.kill, signal.SIGUSR2),
                    (os.kill, number),
                ):
                    send(locked.pid, sent)
                    assert int(locked.stdout.readline()) == sent
        finally:
            locked.send_signal(signal.SIGALRM)
        assert (locked.stdout.read(), locked.wait(WAIT_SECONDS)) == (b"", 0)


@integration
@on_linux
def test_the_lock_is_held_until_the_last_descendant_has_ended(shell: Shell) -> None:
    locked = shell.lock(f"echo $$ > command; (setsid {WORKER} &); exit 3")
    worker, command = int(line_in("worker")), int(line_in("command"))
    until(lambda: not is_alive(command))
    assert shell.lock("true", "--no-wait").wait(WAIT_SECONDS) == 75
    locked.terminate()
    assert (locked.wait(WAIT_SECONDS), is_alive(worker), shell.row()) == (3, False, None)


@integration
def test_children_can_be_left_running(shell: Shell) -> None:
    assert shell.lock(f"{WORKER} &", "--leave-children").wait(WAIT_SECONDS) == 0
    worker = int(line_in("worker"))
    assert (is_alive(worker), shell.row()) == (True, None)
    os.kill(worker, signal.SIGKILL)


@integration
@on_linux
@pytest.mark.parametrize(
    ("victim", "number", "code"),
    [
        ("wrapper", signal.SIGTERM, 143),
        ("wrapper", signal.SIGKILL, -9),
        ("group", signal.SIGKILL, -9),
        ("relay", signal.SIGKILL, 76),
        ("supervisor", signal.SIGKILL, 76),
    ],
)
def test_a_worker_in_another_session_ends_with_any_part_of_the_wrapper(
    shell: Shell, victim: str, number: int, code: int
) -> None:
    locked = shell.lock(f"echo $PPID > supervisor; setsid {WORKER}; true")
    worker, supervisor = int(line_in("worker")), int(line_in("supervisor"))
    pids = {"wrapper": locked.pid, "group": -locked.pid, "relay": parent_of(supervisor)}
    assert parent_of(pids["relay"]) == locked.pid
    os.kill(pids.get(victim, supervisor), number)
    assert locked.wait(WAIT_SECONDS) == code
    if code < 0:
        until(lambda: not is_alive(worker))
    assert (is_alive(worker), shell.row() is None) == (False, code > 0)


@integration
@pytest.mark.slow
def test_the_command_of_a_stopped_wrapper_is_dead_before_the_next_holder_begins(
    shell: Shell,
) -> None:
    locked = shell.lock(f"trap '' TERM; {WORKER}; true", ttl=3)
    worker = line_in("worker")
    locked.send_signal(signal.SIGSTOP)
    assert shell.lock(f"! kill -0 {worker} 2>/dev/null").wait(WAIT_SECONDS) == 0
    locked.send_signal(signal.SIGCONT)
    assert locked.wait(WAIT_SECONDS) == 76


WITHOUT_LINUX = """
import subprocess, sys
from raft.coordination.cli import lock_guard
lock_guard._prctl = lambda *_: False
lock_guard._process_table = lock_guard._table_of_ps
processes = lock_guard.Descendants()
parent = subprocess.Popen(["sh", "-c", "sleep 100 & echo $!; read _"], stdin=-1, stdout=-1)
orphan = int(parent.stdout.readline())
assert processes.scan().keys() == {parent.pid, orphan}
parent.stdin.close()
parent.wait()
assert processes.reap() and processes.scan().keys() == {orphan}
lock_guard._signal(orphan, 9)
"""


@integration
@pytest.mark.skipif(not os.path.exists("/bin/ps"), reason="needs ps")
def test_without_a_subreaper_an_orphan_that_was_seen_stays_a_descendant() -> None:
    subprocess.run([sys.executable, "-c", WITHOUT_LINUX], check=True, timeout=WAIT_SECONDS)


@integration
def test_a_watch_ends_with_its_reader(shell: Shell) -> None:
    words = [*RAFT, "watch", "ready", "--reload", "-e", shell.address, "-t", str(WAIT_SECONDS)]
    watch = shell.start(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    with watch.stdout, watch.stderr:
        assert watch.stdout.readline()
        watch.stdout.close()
        assert (watch.wait(WAIT_SECONDS), watch.stderr.read()) == (1, b"")


@integration
def test_a_watch_waits_for_nodes_that_start_later(shell: Shell, tmp_path: Path) -> None:
    cluster = ProcessCluster(tmp_path / "late", 1, machine="coordination")
    words = ["watch", "config/", "--reload", "-e", cluster.addresses[0]]
    assert main.run([*words, "--timeout", "0.1"]) == 1
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    watch = shell.start([*RAFT, *words], env=os.environ | {"RAFT_TIMEOUT": "0.5"}, **pipes)
    try:
        with watch.stdout, watch.stderr:
            assert b"Still waiting" in watch.stderr.readline()
            cluster.start_processes()
            assert b'"reset": true' in watch.stdout.readline()
    finally:
        cluster.destroy()


@pytest.mark.parametrize("command", ["lock", "watch"])
def test_the_help_says_what_the_timeout_limits(command: str) -> None:
    options = main.raft.get_command(None, command).params
    (text,) = (each.help for each in options if "--timeout" in each.opts)
    assert "the cluster" in text


@integration
@pytest.mark.slow
def test_the_nightly_script_of_the_manual_runs_until_one_host_has_succeeded(shell: Shell) -> None:
    page = Path(__file__).parents[2] / "docs/howto/coordination/once.md"
    scripts = {
        "once": page.read_text().split("```sh\n")[1].split("```")[0],
        "nightly.sh": "#!/bin/sh\necho $HOST >> runs\n[ $HOST != failing ]\n",
        "raft": f'#!/bin/sh\nexec {shlex.join(RAFT)} "$@"\n',
        "date": "#!/bin/sh\necho $NIGHT\n",
    }
    for name, text in scripts.items():
        Path(name).write_text(text)
        Path(name).chmod(0o755)

    def cron(host: str, night: str) -> subprocess.Popen[bytes]:
        own = {"HOST": host, "NIGHT": night, "RAFT_ENDPOINTS": shell.address}
        path = f"{Path.cwd()}:{os.environ['PATH']}"
        return shell.start(["./once"], env=os.environ | own | {"PATH": path})

    assert cron("failing", "monday").wait(WAIT_SECONDS) == 1
    together = [cron("punctual", "monday") for _ in range(2)]
    assert [each.wait(WAIT_SECONDS) for each in together] == [0, 0]
    assert cron("late", "monday").wait(WAIT_SECONDS) == 0
    assert cron("next", "tuesday").wait(WAIT_SECONDS) == 0
    assert Path("runs").read_text().split() == ["failing", "punctual", "next"]


@integration
def test_a_missing_interpreter_is_named(shell: Shell) -> None:
    Path("job").write_bytes(b"#!/bin/sh\r\n")
    Path("job").chmod(0o755)
    done = subprocess.run([*shell.words, "--", "./job"], capture_output=True, check=False)
    assert (done.returncode, b"its interpreter is missing" in done.stderr) == (127, True)


@integration
def test_a_nested_lock_of_the_same_name_fails(shell: Shell) -> None:
    between = [each if each != shell.name else "between" for each in shell.words]
    words = [*shell.words, "--", *between, "--", *shell.words, "--", "true"]
    done = subprocess.run(words, capture_output=True, check=False, timeout=WAIT_SECONDS)
    assert (done.returncode, b"through an enclosing `raft lock`" in done.stderr) == (1, True)


def test_a_command_does_not_take_the_place_of_a_missing_name(capsys: Any) -> None:
    assert main.run(["lock", "--ttl", "5", "--", "echo", "touch", "done"]) == 2
    assert "NAME before --" in capsys.readouterr().err
