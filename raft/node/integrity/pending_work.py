"""The second check of a node whose class does not fit the jobs or timers that its own log has.

They may have ended while the node was down, so only the current state can refuse the class. Until
the node has that state, it stores and applies entries, but runs no command or query.
"""

from __future__ import annotations

import math

from attrs import define
from twisted.logger import Logger

from raft.core.roles import Leader
from raft.errors import BadConfiguration, cause_of
from raft.node.context import NodeContext

_log = Logger()


@define(eq=False)
class PendingWorkCheck:
    """Checks the pending jobs and timers of a `Durable` class once the node has caught up."""

    is_due: bool = False

    def postpone(self, error: BadConfiguration) -> None:
        """Ask for the check, because the one at the start has failed with `error`."""
        self.is_due = True
        _log.warn(
            "This node answers no calls until it has caught up, and then stops if the following "
            "is still true: {problem}",
            problem=cause_of(error),
        )

    def run_if_current(self, context: NodeContext, age_seconds: float) -> None:
        """Raise `BadConfiguration` if the state, of that age, is current and does not fit."""
        replica, server = context.replica, context.server
        # From here on a leader runs commands, and records its class as an accepted one.
        leads = type(server.state) is Leader and replica.last_applied_term == server.current_term
        if leads or age_seconds < math.inf:
            arguments = (), (), False, lambda: replica.machine
            context.calls.run("check_schema", replica.check_log, *arguments)
            self.is_due = False
