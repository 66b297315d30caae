"""A process that a node forks does not inherit the node's handling of SIGTERM."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, signal, time
from twisted.internet import reactor
from raft.runtime.stop_signals import defer_stop_signals

def end_children():
    for _ in range(20):
        if not (pid := os.fork()):
            time.sleep(0.5)
            os._exit(0)
        os.kill(pid, signal.SIGTERM)
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
    signal.raise_signal(signal.SIGTERM)

defer_stop_signals(reactor)
reactor.callLater(0, end_children)
reactor.run()
print("stopped")
"""


@pytest.mark.integration
def test_sigterm_ends_a_child_even_right_after_the_fork_and_still_stops_the_parent():
    command = [sys.executable, "-c", PROGRAM]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=30, check=True)
    assert ran.stdout.split() == [*["-15"] * 20, "stopped"]
