"""Calls of a `Durable` class that touch many rows, and its work in the background."""

import inspect
import re
import subprocess
import time
from functools import partial

from benchmarks.timings import apps
from benchmarks.timings.measuring import (
    APPS,
    TIMEOUT_SECONDS,
    Cluster,
    Milliseconds,
    row,
    scaled,
    show,
    timed,
)


def _operations(kind: type) -> list[str]:
    names = re.findall(r"def (\w+)\(self, n: int\)", inspect.getsource(kind))
    return [each for each in names if each != "fill"]


def _call(cluster: Cluster, name: str, size: int) -> None:
    is_query = "query" in name or name == "rows_and_dict_field"
    (cluster.client.read if is_query else cluster.client.write)([name, {"n": size}])


def _filled(cluster: Cluster, size: int) -> int:
    _call(cluster, "fill", size)
    # The node goes on working after such a command, which must not count for the next one.
    time.sleep(0.5)
    return size


def tables() -> None:
    def prepare(name: str, size: int) -> int:
        cluster.client.write(["empty", {}])
        return _filled(cluster, size) if name.startswith("old_") else size

    with Cluster("Tables") as cluster:
        for name in _operations(apps.Tables):
            row(name, cluster, (200, 2000), partial(_call, cluster, name), partial(prepare, name))


def held() -> None:
    with Cluster("Held") as cluster:
        for name in _operations(apps.Held):
            row(
                name, cluster, (100, 1000), partial(_call, cluster, name), partial(_filled, cluster)
            )
    row("baseline of lines_and_a_lookup_for_each", None, (100, 1000), _index_each_line)


def _index_each_line(count: int) -> None:
    """An index's function takes the whole row, so the job itself is quadratic."""
    order, found = apps.Order(), set()
    for number in range(count):
        if f"s{number}" not in found:
            order.lines.append(apps.Line(f"s{number}", 1))
            found = {line.sku for line in order.lines}


def _charge(cluster: Cluster, way: str) -> None:
    cluster.client.write([f"charge_by_{way}", {}])
    worker = None
    if way == "jobs":
        worker = cluster.start_raft("worker", f"{APPS}:worker", stderr=subprocess.DEVNULL)
        cluster.callback(worker.kill)
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not cluster.client.read(["has_charged_all", {}]):
        assert time.monotonic() < deadline, f"not all rows were charged by {way}"
        time.sleep(0.1)
    if worker is not None:
        worker.terminate()
        worker.wait()


def _deploy(cluster: Cluster) -> None:
    cluster.processes.destroy()
    for node in cluster.processes.nodes.values():
        node.config_path.write_text(node.config_path.read_text().replace("Background", "Migrated"))
    cluster.start()


def background() -> None:
    found: dict[str, list[Milliseconds]] = {}
    for size in (sizes := scaled(1000, 10_000)):
        with Cluster("Background", upgrades="manual") as cluster:
            _filled(cluster, size)
            for way in "a_pass", "timers", "jobs":
                with timed(cluster, found.setdefault(f"a command for each row, by {way}", [])):
                    _charge(cluster, way)
            _deploy(cluster)
            with timed(cluster, found.setdefault("a migration with convert_rows", [])):
                assert cluster.client.finalize_upgrade()
    for name, each in found.items():
        show(name, sizes, each)
