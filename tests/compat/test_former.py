"""The data of `Replicated` and `Coordinated` classes gives the state that txraft 0.10.0 reaches.

`former/build.py` describes the cases. Never change one: a failure means that a result has changed.
"""

import json
import subprocess
import sys

import pytest

from tests.compat.former.cases import check_backup, check_directory, stored_cases
from tests.compat.test_convert import home as home

CASES = [
    pytest.param(case, id=name.removeprefix("test_"), marks=() if is_in_ci else pytest.mark.deep)
    for name, (is_in_ci, case) in stored_cases().items()
]
NODE = """
import json, sys
from raft.objects import Durable, Table, command
from raft.testing import InProcessCluster

class Shop(Durable):
    sales: Table[str, int]

    @command
    def sell(self, name: str, price: int) -> None: ...

def note_modules():
    found.append([it.split(".")[3] for it in sys.modules if it.startswith("raft.objects.earlier.")])

found = []
with InProcessCluster(Shop, nodes=1) as cluster:
    cluster.crash("n1")
    cluster.restart("n1")
    note_modules()
    cluster.run(cluster.client().restore(sys.argv[1]))
    note_modules()
print(json.dumps(found))
"""


@pytest.mark.parametrize("case", CASES)
def test_a_directory_is_converted(case, tmp_path):
    check_directory(case, tmp_path)


@pytest.mark.parametrize("case", [each for each in CASES if each.values[0]["restored"]])
def test_a_backup_is_restored(case, tmp_path):
    check_backup(case, tmp_path)


@pytest.mark.slow
def test_a_running_node_never_imports_the_replay(home):
    command = [sys.executable, "-c", NODE, home / "shop.backup"]
    started, restored = map(set, json.loads(subprocess.check_output(command)))
    assert started == {"detection"}
    assert restored - started == {"conversion", "schema", "specs", "unions"}
