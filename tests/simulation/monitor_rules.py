"""The rules that the simulator's monitors check."""

from __future__ import annotations

from collections.abc import Callable

from raft.core.configuration import Configuration, Member
from raft.core.outputs import HardState, Role
from tests.simulators.cores.disk import Entry
from tests.simulators.cores.once import Once
from tests.simulators.small.rules import Ghost, Step
from tests.simulators.small.situations import Disk, View

TRIO = Configuration((Member("a"), Member("b"), Member("c")))

LOG: tuple[Entry, ...] = ((1, TRIO, 1), (1, 7, 1))


def executed(operation: int = 1, index: int = 5) -> Once:
    """Return the monitor after an operation was executed and answered."""
    once = Once()
    once.executed(operation, index)
    once.applied("n1", index, operation, ("", b"one"))
    return once


def forbidden() -> Once:
    once = Once()
    once.forbid(1)
    return once


ONCE: dict[str, tuple[str, Callable[[], object]]] = {
    "Once.executed I16": ("at 5 and at 6", lambda: executed().executed(1, 6)),
    "Once.executed I17": ("after a clear no", lambda: forbidden().executed(1, 5)),
    "Once.applied I16": ("another", lambda: executed().applied("n2", 5, 1, ("", b"two"))),
    "Once.applied I16 (2)": ("never executed", lambda: Once().applied("n1", 5, 1, ("", b"one"))),
    "Once.applied I16 (3)": ("before", lambda: executed().applied("n1", 6, 1, ("", b"two"))),
    "Once.forbid I17": ("is denied", lambda: executed().forbid(1)),
}


def view(id: str, role: Role = Role.FOLLOWER, **changes: object) -> View:
    """Return a server of term 1 that holds both entries, and has committed them."""
    fields: dict[str, object] = {
        "term": 1,
        "commit_index": 2,
        "log": LOG,
        "disk": Disk(HardState(1, "a"), LOG),
        "votes": ((1, "a"),),
        "match": (),
        "waiting_writes": 0,
        "campaigns": True,
        "applied": 2,
        "snapshot_index": 0,
        "configuration": TRIO,
    }
    return View(id=id, role=role, **{**fields, **changes})


def step(before: View, after: View, *, restarted: bool = False, **others: View) -> Step:
    """Return a step of `a`; `b` and `c` are well, but for `others`."""
    views = (after, others.get("b", view("b")), others.get("c", view("c")))
    return Step(before, after, views, restarted)


GHOST = Ghost(((1, "a"),), LOG, (1, 1))

OTHER: tuple[Entry, ...] = (LOG[0], (1, 8, 1))

SHORT = Disk(HardState(1, "a"), LOG[:1])

LEADER = view("a", Role.LEADER)

ELECTED = (view("a", Role.CANDIDATE), LEADER)

BEHIND = view("a", Role.LEADER, commit_index=1)

LACKS = {"b": view("b", disk=SHORT), "c": view("c", disk=SHORT)}

RULES: dict[str, tuple[str, Callable[[], object]]] = {
    "Step.answer I18": (
        "answers a read from 1, not 2",
        lambda: step(LEADER, LEADER).answer(Ghost(reads=((4, 2),)), [(4, 1)]),
    ),
    "Step._elected I1": (
        "both lead term 1",
        lambda: step(*ELECTED).check_handshake(Ghost(((1, "b"),), LOG, (1, 1))),
    ),
    "Step._elected I15": (
        "leads term 1 by",
        lambda: step(*ELECTED, b=view("b", votes=()), c=view("c", votes=())).check_handshake(GHOST),
    ),
    "Step._elected I6": (
        "committed is",
        lambda: step(*ELECTED).check_handshake(Ghost((), OTHER, (0, 0))),
    ),
    "Step._committed I7": (
        "committed is",
        lambda: step(BEHIND, LEADER).check_handshake(Ghost(((1, "a"),), OTHER, (1, 1))),
    ),
    "Step._counted I8": (
        "in term 2",
        lambda: step(
            view("a", Role.LEADER, term=2, commit_index=1), view("a", Role.LEADER, term=2)
        ).check_handshake(Ghost(((2, "a"),))),
    ),
    "Step._counted I8 (2)": (
        "hold it of",
        lambda: step(BEHIND, LEADER, **LACKS).check_handshake(Ghost(((1, "a"),), LOG[:1], (1,))),
    ),
    "Step._logs_match I5": (
        "a holds",
        lambda: step(
            view("a", log=LOG[:1], commit_index=1),
            view("a", commit_index=1, log=((1, TRIO, 1), (1, 7, 1), (2, 1, 1))),
            b=view("b", log=((1, TRIO, 1), (1, 8, 1), (2, 1, 1))),
        ).check_handshake(Ghost()),
    ),
    "Step._kept I9": (
        "hold what is committed",
        lambda: step(view("a"), view("a"), **LACKS).check_handshake(GHOST),
    ),
    "Step._matched I10": (
        "matches b to 2",
        lambda: step(
            *(2 * [view("a", Role.LEADER, match=(("b", 2),))]), b=view("b", disk=SHORT)
        ).check_handshake(GHOST),
    ),
}
