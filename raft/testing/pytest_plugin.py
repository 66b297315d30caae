"""The pytest plugin under a name within the package, for `-p` and `pytest_plugins`."""

from pytest_txraft import pytest_configure, raft_cluster

__all__ = ["pytest_configure", "raft_cluster"]
