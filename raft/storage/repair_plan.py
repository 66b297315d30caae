"""The former path of `raft.storage.repair.plan`."""

from raft.storage.repair.plan import *  # noqa: F403
