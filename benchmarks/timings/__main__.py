"""The CPU time of each feature through each interface, at a usual size and at ten times that size.

    python -m benchmarks.timings [--nodes 3] [--tls] [--scale 1.0] [--only TEXT] SECTION...

Each line names an operation. For each size it then has that size, and the milliseconds of the
caller and of all nodes. The last column is the growth of their sum. A line that begins with
"baseline" does the same job without txraft. It needs Linux.
"""

import argparse
import os
import sys

from benchmarks.timings import calls, classes, commands, machines, measuring

SECTIONS = {
    each.__name__: each
    for each in (
        *(calls.clients, calls.embedded),
        *(classes.tables, classes.held, classes.background),
        *(commands.bulk, commands.tools, commands.starts, commands.restarts),
        *(machines.kv, machines.sqlite, machines.coordination),
    )
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sections", nargs="+", choices=SECTIONS)
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--scale", type=float, default=1.0, help="multiply all sizes")
    parser.add_argument("--only", default="", help="take only the state machine with this name")
    for name in parser.parse_args(namespace=measuring.OPTIONS).sections:
        print("##", name, flush=True)
        SECTIONS[name]()
    sys.stdout.flush()
    # A reactor runs in a thread.
    os._exit(0)


if __name__ == "__main__":
    main()
