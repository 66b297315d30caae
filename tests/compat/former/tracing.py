"""A pytest plugin for txraft 0.10.0, which records what its tests give to the former engine.

Each record is a *trace*: the source of a class, a snapshot or none, and the entries after it.
`build.py` says how to use it.
"""

from __future__ import annotations

import ast
import builtins
import hashlib
import inspect
import os
import sys
from contextlib import suppress
from functools import cache, wraps
from pathlib import Path

import msgspec
import pytest

from raft.codec import PLAIN
from raft.objects import Refusal
from raft.objects.frozen.coordinated_machine import CoordinatedMachine
from raft.objects.frozen.machine import ObjectMachine
from raft.replica import Replica
from raft.storage.snapshots import encode_meta
from tests.objects import loading

MOST_BYTES = 20_000
sources, traces, running = {}, {}, []


def recording(kind, name, record):
    """Call `record` in place of a method, unless another such method is running."""
    method = getattr(kind, name)

    @wraps(method)
    def outermost(self, *words, **named):
        if running:
            return method(self, *words, **named)
        running.append(name)
        try:
            return record(self, lambda *given: method(self, *given, **named), *words)
        finally:
            running.pop()

    setattr(kind, name, outermost)


def trace_of(owner, machine):
    engine = getattr(machine, "old", None) or machine
    trace = traces.setdefault(owner, {"snapshot": None, "entries": [], "calls": []})
    if isinstance(engine, ObjectMachine):
        trace["kind"] = type(engine._instance)
    return trace


def applied(replica, apply, records, offset=0, *rest):
    result = apply(records, offset, *rest)
    trace_of(replica, replica.machine)["entries"].append(bytes(records[offset : result.offset]))
    return result


def loaded(replica, restoring, meta, chunks):
    def copying():
        content = []
        yield from restoring(meta, (content.append(each) or each for each in chunks))
        traces.pop(replica, None)
        trace_of(replica, replica.machine)["snapshot"] = encode_meta(meta), b"".join(content)

    return copying()


def called(machine, apply, command, context):
    with suppress(Exception):
        trace_of(machine, machine)["calls"].append(("command", PLAIN.encode(command)))
    return apply(command, context)


def switched(machine, switch, schema, context):
    trace_of(machine, machine)["calls"].append(("schema", schema))
    return switch(schema, context)


def restored(machine, restore, chunks):
    restore(iter(chunks := list(chunks)))
    trace_of(machine, machine)["calls"] = [("state", b"".join(chunks))]


def load(source, *words, load=loading.load, **named):
    module = load(source, *words, **named)
    sources[module.__name__] = loading.IMPORTS + source
    return module


loading.load = load
recording(Replica, "apply", applied)
recording(Replica, "restoring", loaded)
recording(ObjectMachine, "apply", called)
recording(CoordinatedMachine, "apply", called)
recording(ObjectMachine, "switch_to", switched)
recording(CoordinatedMachine, "switch_to", switched)
recording(ObjectMachine, "restore", restored)


def names_in(statement, context):
    return {it.id for it in ast.walk(statement) if type(it) is ast.Name and type(it.ctx) is context}


def definitions(body):
    """Yield each name that `body` defines, with a statement that defines only that name."""
    for each in body:
        if isinstance(each, ast.ClassDef | ast.FunctionDef):
            yield each.name, each
        elif isinstance(each, ast.Assign | ast.AnnAssign):
            yield from ((name, each) for name in names_in(each, ast.Store))
        elif isinstance(each, ast.Import):
            yield from (
                ((it.asname or it.name).split(".")[0], ast.Import([it])) for it in each.names
            )
        elif isinstance(each, ast.ImportFrom):
            yield from (
                (it.asname or it.name, ast.ImportFrom(each.module, [it], 0)) for it in each.names
            )


@cache
def needed(module, name, function=""):
    """Return the statements of a test module that define `name`, and all that they refer to."""
    body = ast.parse(inspect.getsource(sys.modules[module])).body
    local = [it for each in body if getattr(each, "name", None) == function for it in each.body]
    defined = dict(definitions([*body, *local]))
    # The refusals in a class's module are a part of its schema.
    members = vars(sys.modules[module]).items()
    waiting = [at for at, it in members if type(it) is type and issubclass(it, Refusal)]
    waiting, found = [name, *waiting], set()
    while waiting:
        if (each := waiting.pop()) in defined and each not in found:
            found.add(each)
            waiting += names_in(defined[each], ast.Load)
    statements = []
    for at, each in defined.items():
        if at in found and (getattr(each, "module", None) or "").startswith("tests."):
            statements += needed(each.module, at)
        elif at in found:
            statements.append(ast.unparse(each))
    return statements


def source_of(kind):
    if kind.__module__ in sources:
        return sources[kind.__module__]
    function = kind.__qualname__.rpartition(".<locals>.")[0]
    statements = dict.fromkeys(needed(kind.__module__, kind.__name__, function))
    source = "\n".join(["from __future__ import annotations", *statements]) + "\n"
    tree = ast.parse(source)
    known = {*dict(definitions(tree.body)), *vars(builtins), *names_in(tree, ast.Store)}
    known |= {getattr(it, "arg", None) or getattr(it, "name", None) for it in ast.walk(tree)}
    if missing := names_in(tree, ast.Load) - known:
        raise LookupError(missing)
    return source


@pytest.fixture(autouse=True)
def _save_traces(request):
    yield
    for trace in traces.values():
        with suppress(LookupError, OSError, TypeError):
            kind = trace.pop("kind")
            trace |= {"source": source_of(kind), "class": kind.__name__}
            trace["entries"] = b"".join(trace["entries"])
            if len(content := msgspec.msgpack.encode(trace)) < MOST_BYTES:
                name = f"{request.node.originalname}-{hashlib.sha256(content).hexdigest()[:6]}"
                Path(os.environ["RAFT_TRACES"], name).write_bytes(content)
    traces.clear()
