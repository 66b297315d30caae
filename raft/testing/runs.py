"""One run of commands through a machine; as a process too: `python -m raft.testing.runs ANSWER`."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
from zlib_ng.zlib_ng import crc32

from raft.codec import Codec, codec_of
from raft.errors import BadCommand, NodeFailed
from raft.formats.records import NO_OP_PAYLOAD, Kind, encode, encode_version
from raft.replica import Replica
from raft.replica.outcomes import Result
from raft.testing.machine_fault import Words, text_keys
from raft.testing.named import Name, load
from raft.testing.watched import Ledger, States, WallClock, Watched

STEP_US = 1_000_000
"""How much of the cluster's time passes from one command to the next."""

SEED = NO_OP_PAYLOAD.pack(b"sixteen bytes...", 1_700_000_000 * STEP_US)
UNREADABLE: Result = (BadCommand.code, b"\x80")
"""The outcome of a command that the codec does not decode again: the machine never sees it."""


class Run(msgspec.Struct, array_like=True):
    """What to run."""

    name: str
    payloads: list[bytes]
    marks: list[int]
    """Behind which commands the state is looked at; they count from 1."""
    restored_every: int = 0
    failing: list[int] = []
    """Commands that fail: the state is looked at before and after each."""
    switches: list[tuple[int, int]] = []
    """Behind how many commands the log switches to which version of the machine."""


class Seen(msgspec.Struct, array_like=True):
    """What one command came to."""

    outcome: Result
    state: Any = None
    before: Any = None
    after: Any = None


class Ran(msgspec.Struct, array_like=True):
    """What a run came to; `failure` is why it has ended early, `hint` what may be wrong."""

    seen: list[Seen]
    failure: str = ""
    hint: str = ""


class Asked(msgspec.Struct, array_like=True):
    """What a fresh process is asked."""

    run: Run
    factory: Name
    codec: Name | None
    state: Name | None
    path: list[str]


def run(asked: Run, factory: Callable[[], Any], codec: Codec, states: States) -> Ran:
    """Apply the commands one by one, as a server does."""
    # Nobody else writes into this ledger: it takes down the answers.
    ledger = Ledger(Words(codec))
    skew = crc32(asked.name.encode()) / 1e5

    def new() -> Replica:
        machine = factory()
        clock = WallClock(_shifted(skew), machine)
        return Replica(Watched(machine, asked.name, ledger, clock), codec, clock=lambda: 0.0)

    ran, replica = Ran([]), new()
    machine: Any = replica.machine
    marks, failing, switches = set(asked.marks), set(asked.failing), dict(asked.switches)

    def append(kind: Kind, payload: bytes, time_us: int = 0) -> int:
        index = replica.last_applied + 1
        replica.apply(encode(index, 1, time_us, kind, payload))
        return index

    try:
        append(Kind.NO_OP, SEED)
        for at, payload in enumerate(asked.payloads, 1):
            if version := switches.get(at - 1):
                append(Kind.VERSION, encode_version(version))
            if asked.restored_every and at % asked.restored_every == 0:
                meta, chunks = replica.snapshot()
                content = list(chunks)
                replica = new()
                replica.restore(meta, content)
                ran.hint = ran.hint or text_keys(machine.machine, replica.machine)
            machine = replica.machine
            before = states.of(machine.machine) if at in failing else None
            told = ledger.told.get(append(Kind.COMMAND, payload, at * STEP_US))
            seen = Seen(UNREADABLE if told is None else told.outcome, before=before)
            if at in failing:
                seen.after = states.of(machine.machine)
            if at in marks:
                seen.state = states.of(machine.machine)
            ran.seen.append(seen)
    except NodeFailed as error:
        ran.failure = str(error)
    except Exception as error:
        ran.failure = f"{type(error).__name__}: {error}"
    return ran


def _shifted(skew: float) -> Callable[[], float]:
    ticks = iter(range(1 << 62))
    # At each look some seconds have passed, in each run another number of them.
    return lambda: 1_700_000_000.0 + skew * (1 + next(ticks) / 1000)


def main(answer: str) -> None:
    """Run what standard input asks for; write what came of it into the file `answer`."""
    asked = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=Asked)
    sys.path[:] = asked.path
    factory, codec, state = load([asked.factory, asked.codec, asked.state])
    ran = run(asked.run, factory, codec_of(factory, codec), States(state))
    Path(answer).write_bytes(msgspec.msgpack.encode(ran))


if __name__ == "__main__":
    main(sys.argv[1])
