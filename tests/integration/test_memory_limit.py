"""A call that grows in jumps fails before its node passes a limit that refuses no allocation."""

import os
import resource

import pytest

from raft.errors import CommandFailed
from tests.contract.callers import until
from tests.integration.test_bad_calls import FIRST, Shop

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.no_fork,
    pytest.mark.skipif(not os.path.exists("/proc/self/statm"), reason="needs /proc"),
]

LIMIT_BYTES = 400 << 20
CONFIGURED = resource.getrlimit(resource.RLIMIT_DATA)[0]
SOURCE = f"""{FIRST}
    @query(thread=True)
    def report(self, code: str) -> bool:
        exec(code, globals())
        return threading.current_thread() is not threading.main_thread()

import resource, subprocess, sys, threading

def sysconf(name, real=os.sysconf):
    return {LIMIT_BYTES} // mmap.PAGESIZE if name == "SC_PHYS_PAGES" else real(name)

os.sysconf = sysconf

def limit():
    return resource.getrlimit(resource.RLIMIT_DATA)[0]

def grow():
    chunks = []
    for _ in range(1000):
        if limit() != {CONFIGURED}:
            return chunks
        if len(chunks) < 40:
            chunks.append(b"x" * (5 << 20))
        time.sleep(0.02)
    raise TimeoutError

def jump():
    chunks = grow()
    chunks.append(b"x" * (330 << 20))

def start_threads_and_a_child():
    chunks, end = grow(), threading.Event()
    for _ in range(100):
        threading.Thread(target=end.wait, daemon=True).start()
    end.set()
    code = "from resource import *; print(getrlimit(RLIMIT_DATA)[0])"
    return subprocess.check_output([sys.executable, "-c", code])
"""


@pytest.fixture
def shop(tmp_path):
    made = Shop(tmp_path, 1)
    try:
        made.deploy(SOURCE)
        yield made
    finally:
        made.client.close()
        made.cluster.destroy()


def test_only_the_call_fails_and_the_limit_ends_with_it(shop):
    with pytest.raises(CommandFailed, match="MemoryError"):
        shop.do("self.visits = 7; jump()")
    assert shop.see("[self.visits, limit()]") == [0, CONFIGURED]
    assert until(lambda: shop.client.read(["report", {"code": "time.sleep(0.3)"}]), 30)
    with pytest.raises(CommandFailed, match="MemoryError"):
        shop.client.read(["report", {"code": "jump()"}])
    assert shop.client.read(["report", {"code": "kept = grow()"}])
    shop.do(f"assert limit() == {CONFIGURED}")
    assert shop.client.status()["most_resident_bytes"] < LIMIT_BYTES


def test_the_limit_does_not_count_the_stacks_of_threads_and_no_child_inherits_it(shop):
    shop.do(f"assert int(start_threads_and_a_child()) == {CONFIGURED}")
