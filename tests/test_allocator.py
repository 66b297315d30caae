"""A node's process reuses the memory of large buffers."""

import os
import platform
import subprocess
import sys

import pytest

PROGRAM = """
from resource import RUSAGE_SELF, getrusage
from raft.runtime.allocator import reuse_large_buffers
reuse_large_buffers()
before = getrusage(RUSAGE_SELF).ru_minflt
for _ in range(20):
    buffers = [b"v" * (1 << 20) for _ in range(8)]
    del buffers
print(getrusage(RUSAGE_SELF).ru_minflt - before)
"""


def page_faults(**environment):
    command = [sys.executable, "-c", PROGRAM]
    return int(subprocess.check_output(command, env={**os.environ, **environment}))


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc is tuned")
def test_buffers_are_reused_unless_the_operator_has_configured_the_allocator():
    assert 5 * page_faults() < page_faults(MALLOC_TRIM_THRESHOLD_="131072")
