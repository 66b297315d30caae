"""How long commands take that only ask: `python benchmarks/command_line.py [RUNS]`.

Each is a new process, timed from its start to its exit, that asks three idle nodes. The commands
take turns, so that a busy moment hits all of them. Python alone is there to compare with.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

RAFT = "from raft.cli.main import main; main()"
ASKING = ("status", "members", "version", "kv get a")


@contextmanager
def running(directory: Path, tls: bool) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(directory, tls=tls)
    try:
        cluster.start_processes()
        admin = cluster.credentials("admin") if tls else None
        with BlockingClient(cluster.addresses, tls=admin) as client:
            client.write(["set", "a", 1], 60)
        yield cluster
    finally:
        cluster.destroy()


def cases(plain: ProcessCluster, secured: ProcessCluster) -> dict[str, list[str]]:
    ways = {
        "--endpoint": ["-e", ",".join(plain.addresses)],
        "--config": ["-c", str(plain.node("node1").config_path)],
        "--config, TLS": ["-c", str(secured.node("node1").config_path)],
    }
    return {"python": ["pass"]} | {
        f"raft {words} {way}": [RAFT, *words.split(), *options]
        for words in ASKING
        for way, options in ways.items()
    }


def seconds_of(arguments: list[str], directory: Path) -> float:
    # No variable or context of the caller's may lead to another cluster.
    environment = {
        "RAFT_CONTEXTS_FILE": str(directory / "contexts.toml"),
        "PYTHONPYCACHEPREFIX": str(directory / "bytecode"),
        **{key: os.environ[key] for key in ("PYTHONPATH", "LD_LIBRARY_PATH") if key in os.environ},
    }
    command, begun = [sys.executable, "-c", *arguments], time.perf_counter()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, env=environment)
    return time.perf_counter() - begun


def main(runs: int) -> None:
    with (
        tempfile.TemporaryDirectory() as place,
        running(Path(place, "plain"), tls=False) as plain,
        running(Path(place, "secured"), tls=True) as secured,
    ):
        timed = cases(plain, secured)
        # The first round compiles the bytecode, as an installation does.
        _, *rounds = (
            {name: 1000 * seconds_of(arguments, Path(place)) for name, arguments in timed.items()}
            for _ in range(1 + runs)
        )
    for name in timed:
        ms = [each[name] for each in rounds]
        print(f"{name:28} median {statistics.median(ms):3.0f} ms ({min(ms):.0f} to {max(ms):.0f})")


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 9)
