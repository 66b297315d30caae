"""The three profile functions of the package do not crash a Python before 3.11.3."""

import os
import subprocess
import sys

import pytest

from raft.runtime.profiling import set_profile

PROGRAM = """
import gc, sys, threading, time
from types import SimpleNamespace

def words(*_):
    # The finished loops leave freed iterators above the top of the generator's stack.
    for a in ["a b"]:
        for b in [a]:
            for c in [b]:
                for word in c.split():
                    yield word
    time.sleep(0.001)

def index():
    from raft.objects.durable.indexes.purity import watch_purity
    watch_purity(definition := SimpleNamespace(function=lambda *_: list(words())), "app")
    definition.function(1, 2)

def migration():
    from raft.objects.durable.migrations.constructor_watch import ConstructorWatch
    (watch := ConstructorWatch()).classes.add(int)
    watch.start()
    list(words())
    watch.stop()

def commit():
    from raft.replica.sqlite_watch import _used_connections
    with _used_connections():
        list(words())

def collect():
    while not done.is_set():
        gc.collect()

(watched := globals()[sys.argv[1]])()
gc.freeze()
done = threading.Event()
(thread := threading.Thread(target=collect)).start()
for _ in range(10):
    watched()
done.set()
thread.join()
print(sys.getprofile(), sys.gettrace())
"""


@pytest.mark.integration
@pytest.mark.parametrize("place", ["index", "migration", "commit"])
def test_a_thread_may_collect_garbage_while_a_generator_is_watched(place):
    # The allocator's debug hooks overwrite freed memory, so each use of it crashes.
    variables = os.environ | {"PYTHONMALLOC": "debug"}
    command = [sys.executable, "-c", PROGRAM, place]
    ran = subprocess.run(command, env=variables, capture_output=True, timeout=60, check=False)
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, b"None None\n", b"")


def test_the_trace_function_of_a_debugger_stays():
    def trace(*_):
        return None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        set_profile(trace)
        seen = [sys.gettrace()]
        set_profile(None)
        seen.append(sys.gettrace())
    finally:
        sys.settrace(before)
    assert seen == [trace, trace]
