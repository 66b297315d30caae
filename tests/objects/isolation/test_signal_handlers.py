"""A library that handles the signals of a crash, as a JVM or wasmtime does, keeps its handlers."""

import subprocess
import sys

import pytest

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow]

LIBRARY = """
import ctypes, faulthandler, signal

libc = ctypes.CDLL(None)
libc.signal.restype = ctypes.c_void_p
HANDLER = ctypes.cast(libc.getpid, ctypes.c_void_p)

def install():
    libc.signal(signal.SIGSEGV, HANDLER)

def is_installed():
    return libc.signal(signal.SIGSEGV, HANDLER) == HANDLER.value
"""
APP = """
from raft.objects import Durable, query

WAS_ENABLED = faulthandler.is_enabled()
install()

class App(Durable):
    @query
    def handlers(self) -> list[bool]:
        return [WAS_ENABLED, is_installed()]
"""


@pytest.mark.no_fork
def test_a_node_enables_the_fault_handler_before_it_imports_the_application(tmp_path):
    (tmp_path / "program.py").write_text(LIBRARY + APP)
    settings = {"machine_path": str(tmp_path)}
    cluster = ProcessCluster(tmp_path / "nodes", 1, machine="program:App", settings=settings)
    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
            assert client.read(["handlers", {}]) == [True, True]
    finally:
        cluster.destroy()


EMBEDDED = """
from raft.objects.isolation.crashes import CrashFiles

files = CrashFiles(".", False)
files.open()
print(faulthandler.is_enabled())
files.close()
print(not faulthandler.is_enabled())

files.open()
install()
files.close()
print(is_installed())

faulthandler.disable()
install()
files.open()
print(is_installed())
"""


def test_an_embedded_node_neither_replaces_nor_removes_a_handler(tmp_path):
    command = [sys.executable, "-E", "-c", LIBRARY + EMBEDDED]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (ran.stdout.split(), ran.stderr) == (["True"] * 4, "")
