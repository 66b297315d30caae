"""`RaftClusterMixin` under the runners that it is made for."""

import subprocess
import sys
from typing import ClassVar

import pytest
from twisted.trial import reporter
from twisted.trial import unittest as trial

from raft.testing import InProcessCluster, RaftClusterMixin
from tests.contract.disk_mistakes import Tables

CASES = """
import atexit, os
from twisted.trial import unittest
from raft.testing import RaftClusterMixin

paths = []
atexit.register(lambda: print("left:", list(filter(os.path.exists, paths))))


class Case(RaftClusterMixin, unittest.TestCase):
    timeout = 20

    async def setUp(self):
        super().setUp()
        paths.append(self.raft_cluster._path)
        self.c = self.raft_cluster.coordination()
        await self.c.set("set up", 1)

    async def test_it(self):
        self.addCleanup(self.c.set, "cleanup", 1)
        await self.c.set("test", 1)

    async def tearDown(self):
        print("keys:", [key for key, *_ in await self.c.scan("")])
"""


@pytest.mark.integration
@pytest.mark.parametrize("runner", ["twisted.trial", "unittest"])
def test_each_step_of_a_trial_test_can_use_the_cluster(runner, tmp_path):
    (tmp_path / "cases.py").write_text(CASES)
    command = [sys.executable, "-m", runner, "cases"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "keys: ['cleanup', 'set up', 'test']" in done.stdout
    assert "left: []" in done.stdout


class Counted(Tables):
    made: ClassVar[list[Tables]] = []

    def __init__(self, directory):
        super().__init__(directory)
        self.made.append(self)


@pytest.mark.real_clock
def test_the_notes_are_tried_only_after_tear_down():
    class Case(RaftClusterMixin, trial.TestCase):
        def make_raft_cluster(self):
            return InProcessCluster(Counted, nodes=1)

        def test_it(self):
            pass

        def tearDown(self):
            assert len(Counted.made) == 1

    Case("test_it").run(result := reporter.TestResult())
    assert (result.wasSuccessful(), len(Counted.made)) == (True, 3)
