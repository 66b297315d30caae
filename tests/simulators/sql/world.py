"""One seed: a generated program on a model and on three nodes with different histories."""

from __future__ import annotations

import random
import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Final

import msgspec

from raft.codec import PLAIN
from raft.errors import CommandError, StateMachineFailed, from_wire
from raft.formats.records import Kind, encode, encode_version
from raft.replica import Result
from raft.sqlite.versions import NEWEST
from tests.simulators.sql import tools
from tests.simulators.sql.expressions import LARGEST_ID
from tests.simulators.sql.model import Finding, Model, Refused, Statement, content_of
from tests.simulators.sql.nodes import Node, Signal
from tests.simulators.sql.statements import Statements

COMMANDS: Final = 120
MOST_CHANGES: Final = 50_000
"""A seed that has changed more rows ends early."""

_VAGUE: Final = ("not authorized", "prohibited", "authorization denied", "vtable constructor")
_NOT_FOR_SCRIPTS: Final = ("raft_index", "/*", "--", "foreign_keys", str(LARGEST_ID)[:-1])
_OWN_LIMITS: Final = (
    *("was given a text that is not UTF-8", "10000 rows or"),
    *("behind the largest id", "would run an ON DELETE"),
)
"""The manual has these refusals, and the model does not know all of their cases."""


def _decoded(outcome: Result) -> Any:
    """Return a result, or the text of a refusal."""
    code, content = outcome
    value = msgspec.msgpack.decode(content)
    if not code:
        return value
    error = from_wire(code, value)
    if not isinstance(error, CommandError):
        raise Finding("the machine fails", repr(error))
    return error.detail


def _compare(found: Any, expected: Any, what: str) -> None:
    """Raise `Finding` unless the machine's outcome is the model's."""
    if not isinstance(found, str):
        if isinstance(expected, Refused):
            raise Finding(f"a {what} is accepted that must be refused", f"for {expected.word!r}")
        if repr(found) != repr(expected):
            raise Finding(f"a {what} has another result", f"{found} for {expected}")
    elif any(each in found for each in _OWN_LIMITS):
        return
    elif not isinstance(expected, Refused):
        raise Finding(f"a {what} is refused that SQLite accepts", found)
    elif (
        any(each in found for each in _VAGUE)
        or found.endswith("its parameters")
        or expected.word not in found.lower()
    ):
        raise Finding(f"the refusal of a {what} does not name its cause", f"{found}: {expected}")


class World:
    """The nodes: one applies each command by itself, one restarts, and one takes snapshots."""

    def __init__(self, seed: int, directory: Path, stack: ExitStack) -> None:
        """Start them; `stack` closes them."""
        self.rng, self.directory = random.Random(seed), directory
        self.model = Model()
        stack.enter_context(closing(self.model.database))
        self.writer = Statements(self.rng, self.model)
        self.log = [encode(1, 1, 0, Kind.VERSION, encode_version(NEWEST))]
        self.nodes = [Node(directory / name, self.log) for name in ("live", "restarts", "restores")]
        for node in self.nodes:
            stack.enter_context(closing(node))
        self.counts: Counter[str] = Counter()
        self.history: list[list[Statement]] = []
        self.script: list[str] = []
        self.is_too_large = False

    def run(self) -> None:
        """Raise `Finding` at the first difference."""
        for _ in range(COMMANDS):
            self._command(self.writer.command())
            if self.is_too_large:
                return
            if self.rng.random() < 0.3:
                self._query(self.nodes[0], self.writer.query())
            if self.rng.random() < 0.08:
                self._compare_nodes()
        self._compare_nodes()
        self.history.append([])
        live, rng = self.nodes[0], self.rng
        checks: list[Callable[[], None]] = [
            lambda: tools.check_warnings(live),
            lambda: tools.check_dump(live, self.directory),
            lambda: tools.check_script(self.script, self.directory, rng),
            lambda: tools.check_file(live, self.directory, rng),
        ]
        for check in rng.sample(checks, len(checks)):
            check()

    def _command(self, statements: list[Statement]) -> None:
        self.history.append(statements)
        index, live = len(self.log) + 1, self.nodes[0]
        items = [[each.sql, each.parameters] for each in statements]
        is_single = len(items) == 1
        command: Any = ["execute", *items[0]] if is_single else ["many", items]
        self.log.append(encode(index, 1, index, Kind.COMMAND, PLAIN.encode(command)))
        live.catch_up()
        found = _decoded(live.outcomes[index])
        is_accepted = not isinstance(found, str)
        # Triggers can multiply the work without bounds, and the model has no limit on its steps.
        if not is_accepted and "too many steps" in found:
            self.is_too_large = True
            return
        expected = self.model.attempt(statements, index)
        self.is_too_large = self.model.database.total_changes > MOST_CHANGES
        _compare([found] if is_single and is_accepted else found, expected, "command")
        self.model.end(is_accepted)
        self.counts["accepted commands" if is_accepted else "refused commands"] += 1
        self.counts["rebuilt tables"] += is_accepted and len(statements) > 3
        if is_accepted and is_single and not statements[0].parameters:
            sql = statements[0].sql
            if not any(each in sql for each in _NOT_FOR_SCRIPTS):
                self.script.append(sql)

    def _query(self, node: Node, query: Statement) -> None:
        self.history.append([query])
        found, expected = _decoded(node.ask(query)), self.model.run(query)
        _compare(
            found if isinstance(found, str) else found["rows"],
            expected if isinstance(expected, Refused) else expected["rows"],
            "query",
        )
        self.counts["queries"] += 1

    def _compare_nodes(self) -> None:
        live, restarts, restores = self.nodes
        if self.writer.happens(0.5, "signals"):
            signal = Signal(self.rng.randrange(100))
            restarts.catch_up_with(signal)
            self.counts["signals"] += signal.calls < 0
        expected = content_of(self.model.database)
        for node in self.nodes:
            node.catch_up()
            for index, outcome in node.outcomes.items():
                if outcome != live.outcomes[index]:
                    facts = f"{node.directory.name} at {index}: {outcome}, {live.outcomes[index]}"
                    raise Finding("nodes have different outcomes", facts)
            if node.content() != expected:
                raise Finding("a node has other rows", f"{node.content()} for {expected}")
            self._query(node, self.writer.query())
        if self.rng.random() < 0.4:
            restarts.restart()
            self.counts["restarts"] += 1
        if self.rng.random() < 0.2:
            restores.replica.restore(*restarts.replica.snapshot())
            self.counts["restores"] += 1


def run_seed(seed: int, counts: Counter[str], history: list[Any] | None = None) -> Finding | None:
    """Run a seed, and add what it did to `counts` and `history`; return what it found."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        world = World(seed, Path(directory), stack)
        try:
            world.run()
        except Finding as finding:
            return Finding(*finding.args, world.history[-1])
        except StateMachineFailed as failure:
            return Finding("a node stops", str(failure), world.history[-1])
        finally:
            counts.update(world.counts, seeds=1)
            if history is not None:
                history += world.history
    return None
