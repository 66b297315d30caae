"""The pytest plugin of txraft: the fixture `raft_cluster`.

pytest loads it for every project in the environment, also for one with a module `raft` of its own.
So it stands outside the package, and imports that only when a test asks for the fixture.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, cast
from warnings import warn

import pytest

if TYPE_CHECKING:
    from raft.testing.cluster.in_process import InProcessCluster

_RESIZED = "txraft_shrunk_table"


def pytest_configure(config: pytest.Config) -> None:
    """Make the mark known."""
    config.addinivalue_line(
        "markers", "raft_cluster(machine=..., nodes=3): the arguments of the fixture's cluster"
    )


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """List the tables that migrations have resized. A warning could fail a correct test."""
    lines = {
        f"{report.nodeid}: {text}": None
        for reports in terminalreporter.stats.values()
        for report in reports
        for name, text in getattr(report, "user_properties", ())
        if name == _RESIZED
    }
    if lines:
        terminalreporter.section("txraft: migrations that changed the number of rows", yellow=True)
        terminalreporter.line("\n".join(lines))


@pytest.fixture
def raft_cluster(request: pytest.FixtureRequest) -> Iterator[InProcessCluster]:
    """Give three nodes with the coordination machine, or what the mark `raft_cluster` names."""
    from twisted.logger import LogLevel, formatEvent, globalLogPublisher

    from raft.testing.cluster.in_process import InProcessCluster
    from raft.testing.cluster.real_waits import pass_time_during_waits

    warnings: dict[str, None] = {}

    def collect(event: dict[str, Any]) -> None:
        is_own = str(event.get("log_namespace")).startswith("raft.")
        if is_own and event["log_level"] >= LogLevel.warn:
            warnings[formatEvent(event)] = None
            if "row_count" in event:
                request.node.user_properties.append((_RESIZED, formatEvent(event)))

    mark = request.node.get_closest_marker("raft_cluster") or pytest.mark.raft_cluster.mark
    # The report of a failed test then has the text and the line of an exception in a command.
    settings: dict[str, Any] = {"log_tracebacks": True, **mark.kwargs}
    with InProcessCluster(*mark.args, **settings) as cluster:
        globalLogPublisher.addObserver(observer := cast("Any", collect))
        stop = pass_time_during_waits(cluster.advance)
        yield cluster
        stop()
        globalLogPublisher.removeObserver(observer)
        nodes = cluster.nodes.values()
        differ = any(
            node.is_set_aside or node.components.integrity.divergence.unresolved for node in nodes
        )
    # No caller gets the exception of a timer, so a failed test has to show it.
    request.node.add_report_section("teardown", "txraft log", "\n".join(warnings))
    if differ:
        text = "the states of the nodes differ; find the cause with raft.testing.SimCluster"
        warn(text, RuntimeWarning, stacklevel=1)
