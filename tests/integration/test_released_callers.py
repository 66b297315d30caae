"""The recipes of the last release work with the nodes of this one."""

import os
import sys
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.utils import getProcessOutput

from tests.integration.releases import LAST_COMMIT, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(120)]


@pytest.mark.deep
@pytest.mark.parametrize("machine", ["coordination", "timed_hall:Hall"])
@pytest_twisted.ensureDeferred
async def test_each_kind_of_recipe_works(make_cluster, tmp_path, releases, machine):
    here = Path(__file__).parent
    settings = {"machine_path": str(here.with_name("objects"))} if ":" in machine else {}
    cluster = make_cluster(size=1, machine=machine, settings=settings)
    await cluster.start()
    _, path = unpacked(LAST_COMMIT, releases)
    words = [path, sys.executable, str(here / "released_worker.py"), *cluster.addresses]
    output = await getProcessOutput("env", words, os.environ, tmp_path, errortoo=True)
    assert output == b"[('told', 'job')]\n"
