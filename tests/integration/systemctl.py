"""A fake systemctl on the hosts of `hosts.py`.

It runs the ExecStart of an installed template unit. As with `Type=notify`, a start returns when the
process says that it is ready. It restarts nothing by itself, and applies no sandbox.
"""

import contextlib
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

UNITS = Path("/etc/systemd/system")


def start(unit: str, blocks: bool) -> None:
    template, _, instance = unit.partition("@")
    (line,) = re.findall(r"(?m)^ExecStart=(.*)", (UNITS / f"{template}@.service").read_text())
    manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    with manager, open(os.environ["JOURNAL"], "a") as log:
        manager.bind(f"\0{unit}")
        manager.settimeout(0.1)
        process = subprocess.Popen(
            shlex.split(line.replace("%i", instance)),
            cwd="/",
            env=os.environ | ({"NOTIFY_SOCKET": f"@{unit}"} if blocks else {}),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
        (UNITS / f"{unit}.pid").write_text(str(process.pid))
        while blocks:
            if process.poll() is not None:
                sys.exit(f"Job for {unit}.service failed.")
            with contextlib.suppress(TimeoutError):
                blocks = not manager.recv(4096).startswith(b"READY=1")


def stop(unit: str) -> None:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        os.kill(pid := pid_of(unit), signal.SIGTERM)
        while True:
            os.kill(pid, 0)
            time.sleep(0.02)


def pid_of(unit: str) -> int:
    return int((UNITS / f"{unit}.pid").read_text())


def main(words: list[str]) -> None:
    blocks = "--no-block" not in words
    match [word for word in words if word != "--no-block"]:
        case ["daemon-reload"]:
            pass
        case ["start", unit] | ["enable", "--now", unit]:
            start(unit, blocks)
        case ["stop", unit] | ["disable", "--now", unit]:
            stop(unit)
        case ["restart", unit]:
            stop(unit)
            start(unit, blocks)
        # Without --no-block, systemd would wait for a node that is not ready.
        case ["reload", unit] if not blocks:
            os.kill(pid_of(unit), signal.SIGHUP)
        case _:
            sys.exit(f"this stand-in cannot {' '.join(words)}")


if __name__ == "__main__":
    main(sys.argv[1:])
