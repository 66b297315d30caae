"""What a node and a client import at their start, which takes much of its time."""

import subprocess
import sys

import pytest

from raft.testing.processes import ProcessCluster

PROGRAM = """
import gc, sys
from twisted.scripts.twistd import ServerOptions

options = ServerOptions()
options.parseOptions(sys.argv[1:])
print(gc.isenabled(), gc.get_freeze_count() > 10_000)
node = options.loadedPlugins["raft"].makeService(options.subOptions)
def loaded():
    print(*(name in sys.modules for name in ("twisted.web.server", "prometheus_client")))
loaded()

from twisted.internet import reactor
import raft.tap
raft.tap.LATE_SECONDS = raft.tap.LATE_PAUSE_SECONDS = 0
def end():
    reactor.callLater(0.01, end) if node._late_modules else reactor.stop()
node.startService()
reactor.addSystemEventTrigger("before", "shutdown", node.stopService)
reactor.callWhenRunning(end)
reactor.run()
loaded()
"""


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.parametrize(("words", "is_early"), [([], False), (["--uid=0"], True)])
def test_late_modules_are_loaded_before_a_change_of_user_or_after_the_start(
    tmp_path, words, is_early
):
    (node,) = ProcessCluster(tmp_path, 1).nodes.values()
    command = [sys.executable, "-c", PROGRAM, "-n", *words, *node.arguments]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60, cwd=tmp_path)
    assert ended.stdout.splitlines() == ["True True", f"{is_early} {is_early}", "True True"]


SLOW = {
    *("asyncio", "cryptography", "hashlib", "hmac", "ssl", "subprocess", "tempfile", "twisted"),
    *("raft.core.messages", "raft.formats.records", "raft.interfaces", "zope.interface"),
}


@pytest.mark.integration
@pytest.mark.parametrize(
    ("module", "slow"),
    [
        ("raft.blocking", {*SLOW, "click", "pathlib"}),
        ("raft.cli.kv", SLOW),
        ("raft.sqlite.cli.group", {"cryptography", "raft.replica", "twisted"}),
    ],
)
def test_a_blocking_client_imports_no_slow_module_that_few_calls_need(module, slow):
    # From Python 3.15 on, `traceback` imports `pathlib`.
    program = (
        "import sys, traceback; old = {*sys.modules}\n"
        f"import {module}; print(*{{*sys.modules}} - old)"
    )
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60).split()
    assert "raft.blocking.client" in loaded
    assert sorted(slow.intersection(loaded)) == []


@pytest.mark.slow
def test_a_late_import_leaves_a_patched_name_as_it_is():
    program = """
from unittest import mock
with mock.patch("raft.aio.AsyncClient") as fake:
    from raft.aio import AsyncCoordination, AsyncClient
    assert AsyncClient is fake
"""
    subprocess.run([sys.executable, "-c", program], check=True)
