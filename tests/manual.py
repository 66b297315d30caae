"""The parts of the manual that come from the code.

A page holds them between `<!-- generated: NAME -->` and `<!-- end -->`. Run `python
tests/manual.py` to write them all; `test_manual.py` compares. The functions that make them are in
`PARTS`.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import itertools
import re
import runpy
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import attrs
import click
from twisted.protocols import amp

import raft
from raft import config, errors
from raft.cli.cluster_options import cluster_options
from raft.cli.main import COMMANDS
from raft.cli.main import raft as command_line
from raft.config.readers import default_as_toml
from raft.core import messages
from raft.machines.sqlite import rules as sqlite_rules
from raft.node.bounds import Bounds
from raft.node.health import status
from raft.node.log import entries
from raft.ops.api.routes import STATUSES
from raft.ops.http import ROUTES
from raft.ops.metrics import COUNTERS, DERIVED, GAUGES, HISTOGRAMS
from raft.tap import Options
from raft.tools.bench.rows import KEYS as BENCH_KEYS
from raft.tools.bench.workloads import WORKLOADS
from raft.tools.chaos.storm import FAULTS
from raft.transport import boxes, commands
from raft.transport.peer import network as peers
from raft.transport.server import protocol as requests

ROOT = Path(__file__).parents[1]
PAGES = [
    *sorted(ROOT.glob("*.md")),
    *sorted((ROOT / "docs").rglob("*.md")),
    *sorted((ROOT / "benchmarks").rglob("*.md")),
]
JSON_API = "with `listen.http_api`, the writes and reads of the JSON API; otherwise 404"
PART = re.compile(r"(<!-- generated: ([a-z-]+) -->\n).*?(<!-- end -->)", re.DOTALL)


def table(heads: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """Return a table in Markdown."""
    heads = tuple(heads)
    lines = [heads, ("---",) * len(heads), *rows]
    return "\n".join("| " + " | ".join(cell(each) for each in line) + " |" for line in lines)


def cell(text: str) -> str:
    return " ".join(text.replace("|", "\\|").split())


def prose(thing: object) -> str:
    """Return a docstring without the part that only Python programs need."""
    text = inspect.cleandoc(getattr(thing, "__doc__", "") or "")
    return re.split(r"\n\n(?:Attributes|Args|Raises|Invariants):\n", text)[0]


def attribute_docs(thing: Any) -> dict[str, str]:
    """Return the docstrings below the attributes of a class or module."""
    tree = ast.parse(inspect.getsource(thing))
    body = tree.body[0].body if isinstance(tree.body[0], ast.ClassDef) else tree.body
    found = {}
    for statement, below in itertools.pairwise(body):
        if isinstance(statement, ast.AnnAssign | ast.Assign) and isinstance(below, ast.Expr):
            targets = getattr(statement, "targets", None) or [getattr(statement, "target", None)]
            found[ast.unparse(targets[0])] = " ".join(ast.literal_eval(below.value).split())
    return found


def listed_attributes(kind: type) -> dict[str, str]:
    """Return what stands below `Attributes:` in the docstring of a class."""
    _, _, text = inspect.cleandoc(kind.__doc__ or "").partition("Attributes:\n")
    found = re.findall(r"^ {4}(\w+): (.*(?:\n {8}.*)*)", text, re.MULTILINE)
    return {name: " ".join(help.split()) for name, help in found}


# -- node.toml and the command line --------------------------------------------------------------


def keys_of(kind: type[attrs.AttrsInstance]) -> str:
    """Return the table of one section of node.toml."""
    rows = []
    for key in attrs.fields(kind):
        default, help = default_as_toml(key), key.metadata["help"]
        rows.append((f"`{key.name}`", default and f"`{default}`", f"{help} {bounds(key)}"))
    return table(("key", "default", "meaning"), rows)


def bounds(field: attrs.Attribute[Any]) -> str:
    """Return the bounds that the reader of a number names when it refuses."""
    try:
        field.metadata["read"](object())
    except (TypeError, ValueError) as error:
        found = re.search(r"(?:seconds|whole number) from (\S+) to (\S+),", str(error))
        return f"From {shown(float(found[1]))} to {shown(float(found[2]))}." if found else ""
    return ""


def shown(value: float) -> str:
    return f"{value:,.0f}" if value >= 1 else f"{value:g}"


def command_pages() -> str:
    """Return each command with its options."""
    found = [f"## twistd raft\n\n{Options.longdesc}\n\n{twistd_options()}"]
    context = click.Context(command_line, info_name="raft")
    for name in COMMANDS:
        command = command_line.get_command(context, name)
        assert command is not None
        found += command_page(command, f"raft {name}")
    return "\n\n".join(found)


def twistd_options() -> str:
    rows = [(f"`--{name}`, `-{short}`", help) for name, short, _, help in Options.optParameters]
    rows += [(f"`--{name}`", help) for name, _, help in Options.optFlags]
    return table(("option", "meaning"), rows)


def command_page(command: click.Command, path: str) -> Iterator[str]:
    context = click.Context(command)
    arguments = [
        chunk
        for each in command.params
        if isinstance(each, click.Argument)
        for chunk in each.get_usage_pieces(context)
    ]
    yield f"## {path}" if path.count(" ") == 1 else f"### {path}"
    yield f"`{' '.join([path, *arguments])}`"
    # click's mark for a paragraph that keeps its lines.
    kept = r"(?ms)^\x08\n(.*?)(?=\n\n|\Z)"
    yield re.sub(kept, r"```text\n\1\n```", inspect.cleandoc(command.help or ""))
    rows = [option_row(each) for each in command.params if isinstance(each, click.Option)]
    asks_nodes = any("RAFT_CONTEXT" in help for _, help in rows)
    own = [row for row in rows if row not in COMMON or not asks_nodes]
    if own:
        yield table(("option", "meaning"), own)
    if len(own) < len(rows):
        yield "And the [common options](#common-options)."
    if command.epilog and not isinstance(command, click.Group):
        yield "\n".join(
            [
                "```sh",
                *map(str.strip, command.epilog.partition("Examples:\n")[2].splitlines()),
                "```",
            ]
        )
    if isinstance(command, click.Group):
        for name, each in command.commands.items():
            yield from command_page(each, f"{path} {name}")


def option_row(option: click.Option) -> tuple[str, str]:
    names = ", ".join(f"`{each}`" for each in [*option.opts, *option.secondary_opts])
    shown = option.default if option.show_default and not callable(option.default) else None
    if isinstance(shown, list | tuple):
        shown = " ".join(map(str, shown))
    return names, (option.help or "") + (f" Default: `{shown}`." if shown is not None else "")


COMMON = [option_row(each) for each in click.command()(cluster_options(lambda: None)).params]
"""Options by which commands find the cluster."""


def common_options() -> str:
    return table(("option", "meaning"), COMMON)


def faults() -> str:
    """Return the faults of `raft chaos`."""
    return table(
        ("fault", "what happens"),
        (
            (f"`{name}`", re.sub(r" \(sc-[^)]*\)", "", first_line(fault)))
            for name, (fault, _) in FAULTS.items()
        ),
    )


def first_line(thing: object) -> str:
    return prose(thing).partition("\n\n")[0]


# -- errors, status, metrics ---------------------------------------------------------------------

BRANCHES = (
    (errors.NotApplied, "not applied"),
    (errors.OutcomeUnknown, "unknown"),
    (errors.Timeout, "unknown if `appended`, else not applied"),
    (errors.Refused, "refused"),
    (errors.NodeFailed, "node failed"),
)


def error_table() -> str:
    rows = [
        (
            f"`{error.__name__}`",
            f"`{code}`",
            outcome,
            ", ".join(f"`{each}`" for each in error.facts),
            first_line(error),
        )
        for branch, outcome in BRANCHES
        for code, error in errors.BY_CODE.items()
        if issubclass(error, branch)
    ]
    return table(("class", "code", "the command", "attributes", "meaning"), rows)


def status_keys() -> str:
    return helped(status.KEYS)


def helped(keys: Mapping[str, str]) -> str:
    return table(("key", "meaning"), ((f"`{key}`", help) for key, help in keys.items()))


def metrics() -> str:
    rows = [(f"`raft_{name}`", f"`{key}`", help) for name, key, help in GAUGES]
    rows += [(f"`raft_{name}_total`", f"`{key}`", help) for name, key, help in COUNTERS]
    rows += [(f"`raft_{name}`, a histogram", "", help) for name, help in HISTOGRAMS.items()]
    rows += [
        (f"`raft_{name}`" + (by and f", by `{by}`"), "", help) for name, by, help, _ in DERIVED
    ]
    return table(("metric", "key of the status", "meaning"), rows)


# -- the wire ------------------------------------------------------------------------------------


def questions_of_clients() -> str:
    return "\n\n".join(command_on_the_wire(each, each) for each in commands.QUESTIONS)


def roles() -> str:
    asked: dict[str, list[str]] = {"reader": [], "writer": [], "admin": []}
    for each in commands.QUESTIONS:
        if each is not commands.Hello:
            asked[each.role].append(f"`{each.__name__}`")
    return table(("role", "may ask"), ((role, ", ".join(names)) for role, names in asked.items()))


def messages_of_nodes() -> str:
    return "\n\n".join(
        command_on_the_wire(each, getattr(messages, each.__name__, None))
        for each in commands.MESSAGES
    )


def command_on_the_wire(command: type[amp.Command], explained: object) -> str:
    text = prose(command)
    if explained is not None and explained is not command:
        text = re.sub(r"^See `[\w.]+`(?:[,;] |\.?)", "", text, count=1)
        text = f"{prose(explained)}\n\n{text[:1].upper()}{text[1:]}".strip()
    found = [f"### {command.__name__}", text]
    for title, schema in (("argument", command.arguments), ("response", command.response)):
        if schema:
            found.append(table((title, "type"), map(argument, schema)))
    return "\n\n".join(found)


def argument(declared: tuple[bytes, amp.Argument]) -> tuple[str, str]:
    name, kind = declared
    return f"`{name.decode()}`", type(kind).__name__ + (", optional" if kind.optional else "")


def wire_bounds() -> str:
    box = table(
        ("bound", "unauthenticated", "peers", "clients"),
        (
            (
                "box",
                f"{boxes.HANDSHAKE_BOX_BYTES:,} bytes",
                f"{boxes.BOX_BYTES:,} bytes",
                f"{requests.ClientLimits().box_bytes:,} bytes",
            ),
            ("keys in a box", str(boxes.HANDSHAKE_KEYS), *2 * (str(boxes.BOX_KEYS),)),
            ("key", *3 * (f"{boxes.KEY_BYTES} bytes",)),
            ("value", *3 * (f"{boxes.VALUE_BYTES:,} bytes",)),
        ),
    )
    limits = (
        *((requests.ClientLimits, "clients"), (peers.PeerLimits, "peers")),
        (Bounds, "one node"),
    )
    return f"{box}\n\n" + "\n\n".join(
        table((f"limit for {who}", "value", "meaning"), limit_rows(kind)) for kind, who in limits
    )


def limit_rows(kind: type[attrs.AttrsInstance]) -> Iterator[tuple[str, str, str]]:
    helps = listed_attributes(kind)
    for name, field in attrs.fields_dict(kind).items():
        help = helps[name]
        yield f"`{name}`", f"{field.default:,}", help[:1].upper() + help[1:]


# -- files, rules, machines, benchmarks -----------------------------------------------------------

FORMATS = {
    "identity": "raft.storage.directory.data_directory",
    "lives and peer-lives": "raft.storage.directory.starts",
    "Records": "raft.formats.records",
    "Records of one log": "raft.storage.wal.marks",
    "Frames": "raft.storage.wal.frames",
    "Segments": "raft.storage.wal.segments",
    "Snapshot files": "raft.storage.snapshots",
    "Snapshot content": "raft.replica.snapshot_format",
    "Sessions in a snapshot": "raft.replica.sessions",
    "Notes of state machines on disk": "raft.replica.durable",
    "Snapshots of the coordination machine": "raft.machines.coordination.snapshots",
    "Snapshots of a replicated class": "raft.objects.state",
    "Timers of a Coordinated class": "raft.objects.timers",
    "Backup files": "raft.formats.backup_file",
    "A backup in the log": "raft.replica.restoration",
    "The digest": "raft.replica.digest",
    "Encrypted files": "raft.formats.encryption",
    "rewrite.pending": "raft.storage.directory.rewriting",
    "survivor.pending": "raft.storage.directory.survivor",
    "checkpoint": "raft.storage.directory.checkpoint",
    "diverged": "raft.storage.directory.divergence",
    "repair": "raft.storage.repair.execution",
    "Recordings of raft replay": "raft.tools.replay.recording",
    "State hashes in a recording": "raft.tools.replay.states",
}


def formats() -> str:
    return "\n\n".join(
        f"### {title}\n\n{inspect.cleandoc(importlib.import_module(name).__doc__ or '')}"
        for title, name in FORMATS.items()
    )


RULE = re.compile(r"^([A-Z]\d+)  (\S.*(?:\n {4}\S.*)*)", re.MULTILINE)


def rules() -> str:
    """Return the rules that stand in the docstrings of the modules that keep them."""
    found: dict[str, str] = {}
    for path in Path(raft.__file__).parent.rglob("*.py"):
        text = ast.get_docstring(ast.parse(path.read_text(encoding="utf-8"))) or ""
        found |= dict(RULE.findall(text))
    in_order = sorted(found, key=lambda name: ("ELRSMNDO".index(name[0]), int(name[1:])))
    return table(("rule", "it says"), ((name, found[name]) for name in in_order))


def key_value_store() -> str:
    return inspect.cleandoc(importlib.import_module("raft.machines.kv").__doc__ or "")


def sql_functions() -> str:
    rows = (
        ("from their arguments alone", sqlite_rules.FUNCTIONS),
        ("of a given time, or of the date in the log", sqlite_rules.DATE_FUNCTIONS),
        ("from the log", sqlite_rules.LOG_FUNCTIONS),
    )
    return table(
        ("result", "functions"),
        ((title, " ".join(f"`{each}`" for each in sorted(names))) for title, names in rows),
    )


def workloads() -> str:
    rows = ((each.name, each.text, ", ".join(map(str, each.outstanding))) for each in WORKLOADS)
    return table(("workload", "what it measures", "operations at once"), rows)


def sql(key: str, title: str) -> str:
    """Return the examples of what a command may use, or may not, which tests run."""
    examples = tomllib.loads((ROOT / "tests/machines/sqlite_examples.toml").read_text("utf-8"))
    return table(
        (title, "for example", "SQLite says"),
        ((each["use"], f"`{each['sql']}`", sqlite_page(each.get("see"))) for each in examples[key]),
    )


def sqlite_page(name: str | None) -> str:
    return f"[{name}](https://sqlite.org/{name}.html)" if name else ""


def measured() -> dict[str, Any]:
    return tomllib.loads((ROOT / "benchmarks/figures.toml").read_text("utf-8"))


def figures() -> str:
    rows = ((each["what"], each["figure"], each["workload"]) for each in measured()["ours"])
    return table(("what", "measured", "repeat it with"), rows)


def compared() -> list[dict[str, str]]:
    """Return the rows of the comparison with other systems, each with its workload in words."""
    found = measured()
    return [{**each, "what": found["workloads"][each["workload"]]} for each in found["peers"]]


def columns(heads: Mapping[str, str], rows: list[dict[str, str]]) -> str:
    """Return a table with those keys of `heads` that all rows have."""
    keys = [key for key in heads if all(key in row for row in rows)]
    return table((heads[key] for key in keys), ([row[key] for key in keys] for row in rows))


def headline() -> str:
    heads = {
        "what": "Workload",
        "ours": "txraft, per second",
        "theirs": "etcd 3.4, per second",
        "rate": "Throughput, times etcd's",
        "time": "Median latency, times etcd's",
    }
    return columns(heads, [each for each in compared() if each["beside"] == "etcd"])


COMPARED = {
    "beside": "beside",
    "what": "workload",
    "ours": "txraft, per second",
    "theirs": "the other, per second",
    "rate": "throughput",
}


def side_by_side() -> str:
    return columns({**COMPARED, "time": "latency"}, compared())


def python_clients() -> str:
    return columns(COMPARED, measured()["clients"])


def comparison_plot() -> str:
    plot = runpy.run_path(str(ROOT / "tests/manual_plot.py"))["plot"]
    return plot([*compared(), *measured()["clients"]])


PLOT = ROOT / "docs/images/comparison.svg"

PARTS: Mapping[str, Callable[[], str]] = {
    "node": lambda: keys_of(config.NodeTable),
    "listen": lambda: keys_of(config.ListenTable),
    "tls": lambda: keys_of(config.TlsTable),
    "encryption": lambda: keys_of(config.EncryptionTable),
    "http-statuses": lambda: table(
        ("status", "meaning"), ((str(k), v) for k, v in STATUSES.items())
    ),
    "roles": roles,
    "advertise": lambda: keys_of(config.AdvertiseTable),
    "members": lambda: keys_of(config.MemberTable),
    "timings": lambda: keys_of(config.TimingsTable),
    "limits": lambda: keys_of(config.LimitsTable),
    "common-options": common_options,
    "commands": command_pages,
    "faults": faults,
    "errors": error_table,
    "status": status_keys,
    "entry": lambda: helped(entries.KEYS),
    "metrics": metrics,
    "routes": lambda: table(
        ("path", "answer"),
        ((f"`{at}`", text) for at, text in (ROUTES | {"/v1/...": JSON_API}).items()),
    ),
    "wire-bounds": wire_bounds,
    "questions": questions_of_clients,
    "messages": messages_of_nodes,
    "formats": formats,
    "rules": rules,
    "kv": key_value_store,
    **runpy.run_path(str(ROOT / "tests/coordination/pages.py"))["parts"](table),
    "sql-functions": sql_functions,
    "sql-allowed": lambda: sql("may", "a command may use"),
    "sql-refused": lambda: sql("may_not", "a command may not use"),
    "workloads": workloads,
    "bench-keys": lambda: helped(BENCH_KEYS),
    "figures": figures,
    "headline": headline,
    "side-by-side": side_by_side,
    "python-clients": python_clients,
}


def written(text: str) -> str:
    """Return a page with its generated parts as the code has them."""
    return PART.sub(lambda found: f"{found[1]}\n{PARTS[found[2]]()}\n\n{found[3]}", text)


if __name__ == "__main__":
    PLOT.write_text(comparison_plot(), encoding="utf-8")
    for page in PAGES:
        before = page.read_text(encoding="utf-8")
        if (after := written(before)) != before:
            page.write_text(after, encoding="utf-8")
            print(f"wrote {page.relative_to(ROOT)}")
