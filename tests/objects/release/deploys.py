"""Follows the plan of `raft release check` on a test cluster, with callers of both releases."""

from contextlib import contextmanager

from raft.errors import RaftError
from raft.objects import BlockingProxy, Refusal
from raft.objects.release.changes import Changes
from raft.objects.release.describing import describe, served_from
from raft.objects.release.description import read
from raft.objects.release.plan import report_on
from raft.testing import InProcessCluster

FAILURES = RaftError, Refusal, AssertionError, LookupError, ValueError
"""Those of a call, a start, a migration or a job, and a caller's check of a value."""


def described(module):
    served = served_from(module.App())
    return describe(served, [module.worker] if hasattr(module, "worker") else []), served


def checked(old, new, accepted=()):
    """Return the report for two modules, each with a class `App` and perhaps a `worker`."""
    committed = read(described(old)[0].text().encode())
    return report_on(Changes(committed, *described(new)), accepted)


class Deploy:
    """One deploy. `use(module, proxy, is_free)` makes the calls of one release's caller.

    `is_free` is false while the plan says that new values must wait.
    """

    def __init__(self, old, new, use, report, nodes=1):
        self.nodes = nodes
        self.idle = None
        self.old, self.new, self.use, self.report = old, new, use, report
        self.is_free = not any("Only then" in each for each in report.plan)
        self.running = {"callers": [old], "workers": [old]}

    @contextmanager
    def started(self):
        with InProcessCluster(self.old.App, nodes=self.nodes) as self.cluster:
            self.traffic()
            yield

    def failure(self, order, has_backlog=False):
        """Return the first failure of a deploy in that order and of its rollback, or None.

        With a backlog, the older workers run no job, and leave them all to the new ones.
        """
        self.idle = self.old if has_backlog else None
        with self.started():
            try:
                self.move(order, self.old, self.new)
                if self.report.rollback == "limited":
                    self.move(order[::-1], self.new, self.old)
                    self.move(order, self.old, self.new)
                self.is_free = True
                self.traffic()
                if self.report.rollback == "possible":
                    self.move(order[::-1], self.new, self.old)
            except FAILURES as error:
                return error
        return None

    def failure_with_pause(self):
        """Return the first failure of a deploy that begins with the plan's pause, or None."""
        with self.started():
            try:
                self.running["callers"] = []
                self.traffic()
                self.move([it for it in self.report.order if it != "callers"], self.old, self.new)
                self.running["callers"], self.is_free = [self.new], True
                self.traffic()
                self.traffic()
            except FAILURES as error:
                return error
        return None

    def move(self, order, source, target):
        for party in order:
            if party == "nodes":
                self.cluster.deploy(target.App)
                if target.App._version > source.App._version:
                    self.cluster.migrate()
                self.traffic()
            else:
                for self.running[party] in [target, source], [target]:
                    self.traffic()

    def traffic(self):
        """Run the pending jobs, and leave new ones pending for the next step."""
        if hasattr(module := self.running["workers"][0], "worker") and module is not self.idle:
            module.worker.drain(self.cluster)
        for module in self.running["callers"]:
            proxy = type("Remote", (BlockingProxy, module.App), {})(self.cluster)
            self.use(module, proxy, self.is_free)


def outcome(old, new, make_use):
    """Return "clean", "true 1" or "needless 1"; raise the failure after a verdict of 0."""
    report = checked(old, new)
    # A plan may say that the older workers must first empty a queue.
    may_lag = "jobs" in str(report.changes) and "When the queue" not in str(report.plan)

    def failure(order):
        deploys = (
            Deploy(old, new, make_use(), report).failure(order, it) for it in {False, may_lag}
        )
        return next(filter(None, deploys), None)

    if report.ok:
        if error := failure(report.order):
            raise AssertionError(f"a false 0: {report}") from error
        return "clean"
    fails = failure(report.order) and failure(report.order[::-1])
    return "true 1" if fails else "needless 1"
