"""`raft worker` keeps its jobs while its threads hold the GIL, and only while it is alive."""

import signal

import pytest

from raft.objects.cli.lease_keeper import LeaseReport
from tests.contract.callers import until
from tests.objects.worker.test_programs import Program

BUSY = """
import ctypes, time
from raft.blocking import BlockingItem
from raft.worker import Worker

worker = Worker(concurrency=16, lease_seconds=3)

@worker.handler("thread")
def handle(job: BlockingItem[str]):
    print("began", flush=True)
    time.sleep(4)
    end = time.monotonic() + float(job.value)
    while time.monotonic() < end:
        # Unlike CDLL, PyDLL keeps the GIL during a call.
        ctypes.PyDLL(None).usleep(200_000)
"""


@pytest.mark.parametrize(
    ("thread_count", "age_seconds", "expected"), [(1, 1, False), (3, 29, True), (3, 31, False)]
)
def test_a_report_counts_for_one_lease_per_thread(thread_count, age_seconds, expected):
    assert LeaseReport(7, thread_count, 100).needs_renewal(10, 100 + age_seconds) == expected


@pytest.mark.deep
@pytest.mark.integration
def test_many_threads_that_hold_the_gil_keep_their_jobs(tmp_path):
    with Program(tmp_path) as program:
        program.start(BUSY)
        assert program.run("thread", *["9"] * 16) == 0


@pytest.mark.deep
@pytest.mark.integration
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_a_dead_or_stopped_worker_loses_its_jobs(tmp_path, number):
    with Program(tmp_path) as program:
        program.start(BUSY)
        program.add("thread", *["60"] * 16)
        assert until(lambda: program.output().count("began") == 16, 60)
        program.worker.send_signal(number)
        assert until(lambda: program.client.read(["queue", "thread"])["failed"] == 16, 20)
