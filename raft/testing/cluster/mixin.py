"""`RaftClusterMixin`: a simulated cluster for each test of `unittest` or trial."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, maybeDeferred

from raft.testing.cluster.dates import check_class
from raft.testing.cluster.in_process import InProcessCluster
from raft.testing.cluster.real_waits import pass_time_during_waits
from raft.testing.on_disk import check_notes


class RaftClusterMixin:
    """Gives each `unittest` or trial test a `raft_cluster`. List it before the `TestCase` base.

    While a test waits for a Deferred that it has returned, time passes at the real clock's speed.
    """

    raft_cluster: InProcessCluster
    addCleanup: Callable[..., Any]

    def make_raft_cluster(self) -> InProcessCluster:
        """Create the cluster for a test. Override this to change the state machine or the size."""
        return InProcessCluster()

    def setUp(self) -> Any:
        """Start the cluster."""
        self.raft_cluster = self.make_raft_cluster()
        trial = sys.modules.get("twisted.trial.unittest")
        if trial is not None and isinstance(self, trial.TestCase):
            # It runs the cleanups before `tearDown`, which may need the cluster too.
            vars(self)["tearDown"] = partial(self._tear_down_in_time, self.tearDown)
            self._raft_close = self.raft_cluster.close
        else:
            self.addCleanup(self._close_and_check_notes)
        self.addCleanup(self._check_raft_indexes)
        self.addCleanup(pass_time_during_waits(self.raft_cluster.advance))
        return super().setUp()  # type: ignore[misc]

    if not TYPE_CHECKING:  # Its signature is that of the other base class.

        def __getattr__(self, name):
            if name == "raft_cluster":
                raise AttributeError(
                    "raft_cluster is not started; list RaftClusterMixin before TestCase, and call "
                    "super().setUp()"
                )
            return getattr(super(), "__getattr__", self.__getattribute__)(name)

        def run(self, *arguments, **named):
            """Run the test, and close its cluster."""
            try:
                return super().run(*arguments, **named)
            finally:
                vars(self).pop("_raft_close", list)()

    def _tear_down_in_time(self, tear_down: Callable[[], object]) -> Deferred[object]:
        del vars(self)["tearDown"]
        stop = pass_time_during_waits(self.raft_cluster.advance)
        ended = maybeDeferred(tear_down).addBoth(lambda result: stop() or result)
        return ended.addCallback(lambda _: self._close_and_check_notes())

    def _check_raft_indexes(self) -> None:
        for node in self.raft_cluster.nodes.values():
            check_class(node)

    def _close_and_check_notes(self) -> None:
        """Close first, since the further instances of the trial could disturb the nodes."""
        vars(self).pop("_raft_close", self.raft_cluster.close)()
        check_notes(self.raft_cluster._machine)
