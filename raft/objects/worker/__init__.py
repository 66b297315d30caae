"""Workers, which run the handlers of jobs in threads, in asyncio or in the reactor."""

from raft.objects.worker.worker import Worker

__all__ = ["Worker"]
