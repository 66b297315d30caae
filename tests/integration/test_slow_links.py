"""A transfer that makes progress is never cut, on a real link of 1 Mbit/s and 200 ms.

`slow_transfers.py` has the transfers. They mostly wait, so those of one test run side by side.
"""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from tests.integration.slow_link import OWN_NETWORK

pytestmark = [pytest.mark.integration, pytest.mark.slow]

AT_ONCE = 8
TRANSFERS = """small_memory http_small_memory http_answer catch_up_by_log catch_up_by_snapshot
http_request long_request timeouts forwarding backup_and_restore backup_through_follower
kv_import_and_export data_import_and_export sql_load_and_dump reloading_watch blocking twisted
aio""".split()
"""The longest come first."""


def run(directory: Path, *words: str) -> str:
    """Run Python in a network namespace of its own; return its output if it has failed, or ""."""
    done = subprocess.run(
        [*OWN_NETWORK, sys.executable, *words],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": f"{Path(__file__).parents[2]}:."},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=400,
    )
    return f"exit code {done.returncode}: {done.stdout}" if done.returncode else ""


@pytest.fixture
def side_by_side(tmp_path):
    program = "from tests.integration.slow_link import SlowLink; SlowLink()"
    if failure := run(tmp_path, "-c", program) if sys.platform == "linux" else sys.platform:
        pytest.skip(f"this needs namespaces, /dev/net/tun and tc: {failure.splitlines()[-1]}")
    return partial(check_all, tmp_path)


def check_all(root: Path, transfers: list[str]) -> None:
    def failure_of(transfer: str) -> str:
        (directory := root / transfer.replace(" ", "-")).mkdir()
        failure = run(directory, "-m", "tests.integration.slow_transfers", *transfer.split())
        return failure and f"{transfer}, {failure}"

    with ThreadPoolExecutor(AT_ONCE) as pool:
        failures = "".join(pool.map(failure_of, transfers))
    assert not failures, failures


def test_clients_write_and_read_a_large_value(side_by_side):
    side_by_side(["blocking tls proxy", "aio"])


@pytest.mark.deep
@pytest.mark.parametrize("way", ["", "tls", "proxy", "tls proxy"])
def test_every_kind_of_transfer(side_by_side, way):
    side_by_side([f"{each} {way}" for each in TRANSFERS])


@pytest.mark.deep
def test_a_chunk_of_a_backup_may_take_longer_than_its_timeout(side_by_side):
    side_by_side(["backup_and_restore 64kbit", "backup_and_restore tls 64kbit"])
