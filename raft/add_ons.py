"""The one table through which the Raft part of txraft finds the four add-ons.

The add-ons are `raft.objects`, `raft.coordination`, `raft.sqlite` and `raft.tools`. Each imports
the Raft part, but the Raft part never imports an add-on, so that it can be read and tested alone.
It resolves an entry of this table only when a user asks for that feature, by choosing its state
machine or by running its command.
"""

from __future__ import annotations

from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any, Final

MACHINES: Final = {
    "coordination": "raft.coordination.machine:CoordinationMachine",
    "sqlite": "raft.sqlite.machine:SQLiteDatabase",
}
"""The built-in state machines of the add-ons, by the name that `node.machine` gives them."""
BUILT_IN_PACKAGES: Final = "raft.coordination.machine.", "raft.sqlite."

COMMANDS: Final = {
    "data": ("raft.objects.cli.data:data", "See and correct the data of a Durable class."),
    "timers": (
        "raft.objects.cli.timers:timers",
        "List, cancel, resume and release a class's timers.",
    ),
    "worker": ("raft.objects.cli.worker:worker", "Run the handlers of jobs."),
    "release": (
        "raft.objects.cli.release:release",
        "Check what a deploy of a Durable class will break.",
    ),
    "convert": (
        "raft.objects.cli.convert:convert",
        "Convert the data of an earlier base class to Durable.",
    ),
    "lock": ("raft.coordination.cli.lock:lock", "Run a command while holding a lock."),
    "watch": ("raft.coordination.cli.group:watch", "Print each change of a key or directory."),
    "coordination": (
        "raft.coordination.cli.group:coordination",
        "List leases, locks, queues, timers.",
    ),
    "sql": ("raft.sqlite.cli.group:sql", "Query, load and dump the replicated SQLite database."),
    "check": ("raft.tools.cli.check:check_", "Check whether a history is linearizable."),
    "chaos": ("raft.tools.cli.chaos:chaos", "Test a new cluster under faults."),
    "bench": ("raft.tools.cli.bench:bench", "Measure a cluster's writes and reads."),
}
"""The subcommands of `raft`, each with its summary in `raft --help`."""

STATE_ROWS: Final = {
    "durable": "raft.objects.replay:state_rows",
    "coordination": "raft.coordination.replay:state_rows",
    "sqlite": "raft.sqlite.replay:state_rows",
}
"""The functions that give `raft replay` the rows of a state, by the name of the hash's method."""

TRY_SCHEMA_SWITCH: Final = "raft.objects.replay:try_switch"
IS_FORMER_CLASS: Final = "raft.objects.earlier.detection:is_former"
CHANGED_TABLES: Final = "raft.objects.cli.texts:changed_tables"
DESCRIBE_REFUSAL: Final = "raft.objects.cli.texts:describe_refusal"
PREPARE_TESTED_CLASS: Final = "raft.objects.testing.checks:prepare"
CHECK_TESTED_CLASS: Final = "raft.objects.testing.checks:check_indexes"
IDLE_TIME: Final = "raft.objects.testing.idle_time:IdleTime"
COORDINATION: Final = "raft.coordination:Coordination"
BLOCKING_COORDINATION: Final = "raft.coordination.blocking:BlockingCoordination"
COORDINATION_CHECKS: Final = "raft.coordination.machine.checks"
SCAN_COORDINATION: Final = "raft.coordination.cli.scanning:scan"
CHECK_DATABASE_BACKUP: Final = "raft.sqlite.cli.damage:check_database"
RECORDED_DATABASE_DAMAGE: Final = "raft.sqlite.cli.damage:recorded_damage"


def load(path: str) -> Any:
    """Import and return the object at `path`, which has the form `module:name` or `module`."""
    module, _, name = path.partition(":")
    return getattr(import_module(module), name) if name else import_module(module)


def monitoring_modules() -> Iterator[ModuleType]:
    """Import the modules that declare the add-ons' problems and `METRICS`.

    Every node loads them, because its metrics list all kinds of problems. They import nothing else
    of their add-ons.
    """
    packages = "raft.objects", "raft.coordination", "raft.sqlite"
    return (import_module(f"{each}.monitoring") for each in packages if find_spec(each))


def export_lazily(package: dict[str, Any], *modules: str) -> None:
    """Let a package import `modules` only when one of the names in its `__all__` is missing.

    `package` is its `globals()`. So a program pays for an add-on only if it uses one of its names.
    It also keeps the first imports of two threads from deadlocking: a thread that imports one of
    the package's modules locks that module before the package, so the package must not need it.
    """

    def load_names(name: str) -> object:
        if name not in package["__all__"]:
            raise AttributeError(f"module {package['__name__']!r} has no attribute {name!r}")
        for found in [vars(import_module(each)) for each in modules]:
            # A name that the package has already may be a test's mock.
            missing = (found.keys() & package["__all__"]) - package.keys()
            package.update({each: found[each] for each in missing})
        return package[name]

    package["__getattr__"] = load_names
    package["__dir__"] = lambda: sorted({*package, *package["__all__"]})
