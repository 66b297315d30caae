"""The former path of `raft.storage.repair.survey`."""

from raft.storage.repair.survey import *  # noqa: F403
