"""Checks all cases that `build.py` has made, and stores some, each with whether CI runs it.

Those of CI run all the branches of the replay that any case runs. This needs the package
`coverage`. A case may fail only if its class is not deterministic, or has a hook that changes a
value at each load.
"""

import lzma
import sys
import tempfile
from pathlib import Path

import msgspec
from coverage import Coverage

from tests.compat.former.cases import FILE, check_backup, check_directory

REPLAY = ["*/raft/objects/earlier/*", "*/raft/objects/coordination.py", "*/raft/objects/timers.py"]
ALWAYS_IN_CI = "test_tokens_grow"
"""Its results depend on the state before a restore, which no branch shows."""


def branches_of(case, coverage):
    """Return the branches of the replay that a case runs. Raise if its result is wrong."""
    coverage.erase()
    with coverage.collect():
        for check in check_directory, check_backup:
            with tempfile.TemporaryDirectory() as home:
                check(case, Path(home))
    data = coverage.get_data()
    return {(name, arc) for name in data.measured_files() for arc in data.arcs(name)}


def main(built):
    coverage = Coverage(data_file=None, branch=True, include=REPLAY)
    cases, branches = {}, {}
    for path in sorted(Path(built).iterdir()):
        cases[path.name] = case = msgspec.msgpack.decode(path.read_bytes())
        try:
            branches[path.name] = branches_of(case, coverage)
        except Exception as error:
            print(f"{path.name} fails: {error!r}")
    # The same branches may treat other values differently, so each test keeps its longest logs.
    by_size = sorted(
        branches, key=lambda name: len(lzma.compress(msgspec.msgpack.encode(cases[name])))
    )
    longest = {(name.partition("-")[0], name.endswith("-snapshot")): name for name in by_size}
    chosen = {name: (name.startswith(ALWAYS_IN_CI), cases[name]) for name in longest.values()}
    missing = set().union(*branches.values())
    while missing:
        name = max(by_size, key=lambda name: len(branches[name] & missing))
        missing -= branches[name]
        chosen[name] = True, cases[name]
    content = msgspec.msgpack.encode(dict(sorted(chosen.items())))
    FILE.write_bytes(lzma.compress(content, preset=9 | lzma.PRESET_EXTREME))
    print(f"{len(branches)} of {len(cases)} cases pass, and {len(chosen)} are stored")


if __name__ == "__main__":
    main(*sys.argv[1:])
