"""Workers, which run the handlers of jobs in threads, in asyncio or in the reactor."""

from typing import TYPE_CHECKING

from raft.add_ons import export_lazily

if TYPE_CHECKING:
    from raft.objects.worker.worker import Worker

__all__ = ["Worker"]

export_lazily(globals(), "raft.objects.worker.worker")
