"""`check_determinism`: what the log did not decide is found, in this process and in fresh ones."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
import pytest
from zope.interface import implementer

from raft.codec import Codec
from raft.errors import BadCommand, BadConfiguration
from raft.interfaces import Context, IVersionedStateMachine, Value
from raft.machines.slices import packed
from raft.testing import MachineFault, SimCluster, check_determinism
from raft.testing.named import name_of
from raft.testing.states import States
from raft.testing.watched import WallClock
from tests import planted_machines as planted
from tests.planted_machines import Jobs

ROOT = Path(__file__).parents[2]


def drawn(count: int = 150, seed: int = 1) -> list[Value]:
    rng = random.Random(seed)
    return [planted.commands(rng) for _ in range(count)]


@pytest.mark.slow
def test_a_machine_that_is_right_passes() -> None:
    check_determinism(Jobs, drawn(1000))
    check_determinism(Jobs, [])


FOUND = [
    (planted.LooksAtTheClock, 0, {"result", "state"}),
    (planted.CountsSeconds, 0, {"result", "state"}),
    (planted.TellsTheTime, 0, {"result", "state"}),
    (planted.DrawsLots, 0, {"result"}),
    (planted.ForgetsInSnapshots, 0, {"result", "state"}),
    (planted.ChangesThenChecks, 0, {"exception"}),
    (planted.Stumbles, 0, {"exception"}),
    (planted.RefusesItsOwn, 0, {"stopped"}),
    (planted.RunsOutOfFiles, 0, {"stopped"}),
    (planted.TakesTheFirstOfASet, 2, {"result"}),
    (planted.HashesStrings, 2, {"result"}),
    (planted.LivesInAZone, 2, {"state"}),
    (planted.RestoresLess, 0, {"state"}),
    (planted.LooksAtTheDate, 2, {"result", "state"}),
]


@pytest.mark.parametrize(
    ("machine", "processes", "kinds"), FOUND, ids=lambda each: getattr(each, "__name__", None)
)
def test_a_planted_bug_is_found(machine: type[Jobs], processes: int, kinds: set[str]) -> None:
    """SM1, SM3: clocks, chance, hashes and the order of sets; and what a failed command left."""
    with pytest.raises(MachineFault) as found:
        check_determinism(machine, drawn(), processes=processes)
    assert found.value.kind in kinds


def test_the_first_command_that_differs_is_named_with_both_results() -> None:
    commands: list[Value] = [["join", "ann"], ["assign", 3], ["finish", 3]]
    with pytest.raises(MachineFault) as found:
        check_determinism(planted.LooksAtTheClock, commands, state=workers, processes=0)
    fault = found.value
    assert (fault.kind, fault.index, fault.command) == ("result", 3, ["finish", 3])
    assert "command 3" in str(fault)
    assert "an instance in this process" in str(fault)
    assert "`context` has time" in str(fault)


def workers(machine: Jobs) -> object:
    return sorted(machine.workers)


def test_a_failed_command_is_shown_with_what_it_changed() -> None:
    commands: list[Value] = [["join", "ann"], ["assign", 3], ["join", "bob"], ["assign", 3]]
    with pytest.raises(MachineFault, match="taken") as found:
        check_determinism(planted.ChangesThenChecks, commands, processes=0)
    assert (found.value.kind, found.value.index) == ("exception", 4)
    assert "bob" in str(found.value)


class Loud(Jobs):
    """Prints, which must disturb nobody."""

    def apply(self, command: Any, context: Context) -> Value:
        print(command)
        return super().apply(command, context)


@pytest.mark.slow
def test_a_machine_may_print(capsys: pytest.CaptureFixture[str]) -> None:
    check_determinism(Loud, drawn(5), processes=1)
    assert "assign" in capsys.readouterr().out


class Join(msgspec.Struct, tag="join"):
    worker: str


CODEC = Codec(Join)


class Typed(Jobs):
    """Has commands of its own types."""

    def apply(self, command: Any, context: Context) -> Value:
        return super().apply(["join", command.worker], context)


@pytest.mark.slow
def test_types_and_a_view_of_its_own_reach_fresh_processes() -> None:
    check_determinism(Typed, [Join("ann"), Join("bob")], codec=CODEC, state=workers, processes=1)


def test_what_a_fresh_process_cannot_import_is_refused_with_a_remedy() -> None:
    class Local(Jobs):
        pass

    with pytest.raises(BadConfiguration, match="put it at the top of a module"):
        check_determinism(Local, drawn(3))
    check_determinism(Local, drawn(3), processes=0)
    with pytest.raises(BadConfiguration, match=r"codec is .* which a fresh process cannot import"):
        check_determinism(Jobs, drawn(3), codec=Codec())


def test_what_is_no_command_or_no_machine_is_refused() -> None:
    with pytest.raises(BadCommand):
        check_determinism(Jobs, [object()])


def test_what_has_another_name_in_its_module_is_found_there() -> None:
    found = name_of(CODEC, "codec", Typed.__module__)
    assert (found.module, found.qualname) == (Typed.__module__, "CODEC")


def test_a_process_that_does_not_end_is_not_waited_for() -> None:
    with pytest.raises(BadConfiguration, match="a fresh process did not finish"):
        check_determinism(Jobs, drawn(3), processes=1, timeout=0.01)


def test_the_clock_is_as_it_was() -> None:
    real = time.time
    check_determinism(Jobs, drawn(20), processes=0)
    assert time.time is real


SCRIPT = """
from raft.testing import MachineFault, check_determinism
from tests.planted_machines import HashesStrings

class Mine(HashesStrings):
    pass

def main():
    try:
        check_determinism(Mine, [["join", "abcdefgh"[i]] for i in range(8)] + [["assign", 1]])
    except MachineFault as fault:
        print(fault.kind, fault.index)

"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "call", ["if __name__ == '__main__':\n    main()", "main()\nrun_for_ever()"]
)
def test_a_machine_of_a_script_is_checked_too(tmp_path: Path, call: str) -> None:
    """Without the guard too: a fresh process does not start the script over again."""
    script = tmp_path / "script.py"
    script.write_text(
        SCRIPT + f"def run_for_ever():\n    while __name__ != '__main__': pass\n{call}\n"
    )
    done = subprocess.run(
        [sys.executable, str(script)], cwd=ROOT, env={"PYTHONPATH": str(ROOT)}, capture_output=True
    )
    assert done.stdout.split() == [b"result", b"9"], done.stderr.decode()


@implementer(IVersionedStateMachine)
class Second(Jobs):
    """The second release of a machine, with a bug in what is new."""

    version = 2
    active_version = 1

    def apply(self, command: Value, context: Context) -> Value:
        result = super().apply(command, context)
        return random.random() if self.active_version == 2 else result

    def switch(self, version: int) -> None:
        """Nothing is to be reshaped."""


class SecondWithAWrongSwitch(Second):
    """The second release of a machine that is reshaped by chance."""

    def apply(self, command: Value, context: Context) -> Value:
        return Jobs.apply(self, command, context)

    def switch(self, version: int) -> None:
        self.workers.add(f"night shift {random.random()}")


def test_a_bug_of_the_next_version_is_found() -> None:
    """And the first one is checked for itself."""
    check_determinism(Second, drawn(40), processes=0, version=1)
    with pytest.raises(MachineFault, match="as version  ") as found:
        check_determinism(Second, drawn(40), processes=0)
    assert found.value.index == 21
    with pytest.raises(MachineFault) as found:
        check_determinism(Second, drawn(40), processes=0, version=2)
    assert found.value.index < 21
    with pytest.raises(MachineFault) as found:
        check_determinism(SecondWithAWrongSwitch, drawn(40), processes=0)
    assert found.value.kind == "state"
    with pytest.raises(
        BadConfiguration, match="version is 3, but the state machine supports 1 to 2"
    ):
        check_determinism(Second, [], version=3)


class ForgetsWhatKeysWere(Jobs):
    """JSON has no keys but text."""

    def snapshot(self) -> Iterable[bytes]:
        return [json.dumps([sorted(self.workers), self.jobs]).encode()]


def test_keys_that_came_back_as_text_are_named() -> None:
    """The commonest bug of machines that write JSON, and its reports do not show it."""
    hint = r"(?s)self.jobs\[[0-9]+\].*its key has become '[0-9]+', as in JSON"
    commands: list[Value] = [["join", "ann"], ["assign", 1], *[["join", "bob"]] * 9, ["finish", 1]]
    with pytest.raises(MachineFault, match=hint):
        check_determinism(ForgetsWhatKeysWere, commands, processes=0)
    with pytest.raises(MachineFault, match=hint):
        SimCluster(ForgetsWhatKeysWere, seed=1).storm(400, planted.commands)


def test_rows_in_another_order_are_the_same_state_although_their_slices_have_other_lengths():
    def snapshot(*slices):
        return b"".join(chunk for rows in slices for chunk in packed(rows))

    one = snapshot(["a", "b"], ["long", "longer"])
    assert not States().differ(one, snapshot(["a", "long"], ["b", "longer"]))
    assert not States().differ(b"\4\0\0\0\7\0\0\0", b"\7\0\0\0\4\0\0\0")
    assert States().differ(one, snapshot(["a", "long"], ["c", "longer"]))


def test_a_module_that_is_imported_within_a_command_keeps_no_false_clock():
    with WallClock(lambda: 5.0):
        imported = time.time
        assert imported() == 5.0
    assert time.time() <= imported()
    assert type("Cache", (), {"clock": imported})().clock() > 5.0


def test_a_thread_of_a_command_sees_the_false_clock():
    with WallClock(lambda: 5.0), ThreadPoolExecutor(1) as pool:
        assert pool.submit(time.time).result() == 5.0


def test_a_patch_during_the_import_of_the_tools_does_not_disable_the_false_clock():
    program = (
        "import time, unittest.mock\n"
        "with unittest.mock.patch('time.time', lambda: 7.0):\n"
        "    from raft.testing.watched import WallClock\n"
        "with WallClock(lambda: 5.0): assert (time.time(), time.gmtime().tm_sec) == (5.0, 5)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_false_clock_leaves_a_patch_of_the_test_in_place(monkeypatch):
    clock = WallClock(lambda: 5.0)
    monkeypatch.setattr(time, "time", lambda: 7.0)
    with clock:
        assert (time.time(), time.monotonic()) == (7.0, 5.0)
    assert time.time() == 7.0
