"""Any two public modules can be imported by two threads at once.

Python locks a module before it imports the module's package. So if a package imports its own
modules, and some thread reaches that package through one of them, two threads can take the same
locks in opposite orders. Such a race is rare, so this looks for its cause.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

API = (Path(__file__).parents[2] / "docs/reference/api.md").read_text()
PUBLIC = sorted({"raft", "raft.client", *re.findall(r"`(raft(?:\.[a-z_]+)+)`", API)})
IN_CI = "raft.worker", "raft.coordination"

PROGRAM = """
import importlib, sys
from importlib import _bootstrap

load, loading = _bootstrap._find_and_load, []

def noting(name, *rest):
    for at, package in enumerate(loading):
        if name.startswith(f"{package}."):
            for module in loading[:at]:
                if module.startswith(f"{package}."):
                    print(f"{package} imports its own modules, and is first reached by {module}")
    loading.append(name)
    try:
        return load(name, *rest)
    finally:
        loading.pop()

_bootstrap._find_and_load = noting
module = importlib.import_module(sys.argv[1])
for name in getattr(module, "__all__", ()):
    getattr(module, name)
"""


@pytest.mark.slow
@pytest.mark.integration
@pytest.mark.parametrize(
    "module", [it if it in IN_CI else pytest.param(it, marks=pytest.mark.deep) for it in PUBLIC]
)
def test_no_package_that_imports_its_modules_is_reached_through_one(module):
    found = subprocess.check_output([sys.executable, "-c", PROGRAM, module], text=True)
    assert {line for line in found.splitlines() if line.startswith("raft")} == set()
