"""A node with a load generator in its own process, for `twistd -y`.

The node is the one that `twistd raft` would run from the same configuration file. The load
generator calls its `write` and `read` directly, as an application that embeds a node does.
"""

from __future__ import annotations

from twisted.application.service import Application, Service

from raft.runtime.fault_handler import enable_fault_handler
from raft.runtime.twisted_internals import drop_log_prefixes
from raft.tap import NodeProcess, use_monotonic_time
from raft.tools.bench.worker import Worker, serve


def tac_of(config_path: str, socket_path: str) -> str:
    """Return the text of a .tac file that runs the node of `config_path`."""
    return (
        "from raft.tools.bench.inside import application_of\n\n"
        f"application = application_of({config_path!r}, {socket_path!r})\n"
    )


def application_of(config_path: str, socket_path: str) -> object:
    """Return the application: the node, and a worker that takes orders on `socket_path`."""
    from twisted.internet import reactor

    use_monotonic_time(reactor)
    drop_log_prefixes()
    enable_fault_handler()
    process = NodeProcess(config_path)
    application = Application("raft bench")
    process.setServiceParent(application)
    _WorkerService(Worker(reactor, process.node), socket_path, reactor).setServiceParent(  # type: ignore[no-untyped-call]
        application
    )
    return application


class _WorkerService(Service):
    def __init__(self, worker: Worker, path: str, reactor: object) -> None:
        self._worker, self._path, self._reactor = worker, path, reactor

    def startService(self) -> None:
        super().startService()  # type: ignore[no-untyped-call]
        serve(self._reactor, self._path, self._worker)
