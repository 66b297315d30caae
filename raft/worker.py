"""The public import path of the workers, which run the handlers of jobs."""

from raft.objects.worker.worker import Worker

__all__ = ["Worker"]
