"""Wider types, and migrations: they run once at the switch, or the switch does not happen."""

from __future__ import annotations

import copy
import functools
import gc
import itertools
import json
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from types import FunctionType

import pytest
from attrs import Factory, asdict, define, field, frozen, validators
from rich.pretty import pretty_repr
from twisted.python.failure import Failure

from raft import Member
from raft.errors import (
    BadBackup,
    BadConfiguration,
    CommandError,
    CommandFailed,
    RaftError,
    Refused,
    Timeout,
)
from raft.formats import records
from raft.interfaces import IStateMachine
from raft.internal_interfaces import MigrationFailed, NewerState
from raft.node.bounds import Bounds
from raft.node.integrity.divergence import MOST_COMPARED, DivergenceWatch
from raft.node.requests.waiters import Waiters
from raft.objects import BlockingProxy, Coordinated, Replicated, Table, command, migration, query
from raft.objects.frozen.machine import ObjectMachine
from raft.objects.frozen.schema import Schema
from raft.objects.migrations import migrations_of
from raft.replica import Replica
from raft.replica.digest import Digest
from raft.storage.memory import MemoryStorage
from raft.testing import SimCluster
from raft.transport.wire import StateDigest
from tests.node.deployment import Deployment, roll_out, skip_the_failure
from tests.objects.shop import Direct


@frozen
class Guest:
    name: str
    age: int


@define
class Hotel(Replicated):
    guests: Table[int, Guest] = Factory(Table)
    count: int = 0

    @command
    def add(self, name: str, age: int) -> None:
        self.count += 1
        self.guests[self.count] = Guest(name, age)

    @query
    def everyone(self) -> list[Guest]:
        return list(self.guests.values())


@frozen
class Person:
    first: str
    last: str


@define
class Renamed(Hotel, version=2, retired=["guests"]):
    people: Table[int, Person] = Factory(Table)
    runs: int = 0

    @migration(2)
    def split_names(self) -> None:
        self.runs += 1
        for number, guest in self.guests.items():
            self.people[number] = self.person(guest.name)

    def person(self, name: str) -> Person:
        return Person(*name.split())

    @command
    def add(self, name: str, age: int) -> None:
        if self.active_version < 2:
            super().add(name, age)
            return
        self.count += 1
        self.people[self.count] = self.person(name)

    @query
    def state(self) -> tuple[int, int, list[str]]:
        rows = len(self.guests) if self.active_version < 2 else 0
        return self.runs, rows, [each.last for each in self.people.values()]


@define
class Corrected(Renamed):
    def person(self, name: str) -> Person:
        return Person(*name.partition(" ")[::2])


def add(cluster, name):
    cluster.write(["add", {"name": name, "age": 36}])


def ignoring_errors(work):
    with suppress(Exception):
        return work()


def restart_all(cluster):
    for id in sorted(cluster.nodes):
        cluster.crash(id)
    for id in ("n1", "n2", "n3"):
        cluster.install(id)
    cluster.advance(5)


@pytest.fixture
def hotel():
    with Deployment(Hotel) as cluster:
        add(cluster, "Ada Lovelace")
        yield cluster


def test_a_migration_runs_once_on_every_node_and_reads_what_is_retired(hotel):
    for id in ("n1", "n2"):
        hotel.install(id, Renamed)
        add(hotel, f"Before {id}")
    hotel.install("n3", Renamed)
    hotel.advance(3)
    add(hotel, "After all")
    expected = [1, 0, ["Lovelace", "n1", "n2", "all"]]
    assert hotel.read(["state"]) == expected
    hotel.run(hotel.nodes["n1"].take_snapshot())
    restart_all(hotel)
    for node in hotel.nodes.values():
        assert list(node.replica.machine.query(["state"])) == expected
    assert (hotel.failures(), hotel.problems()) == ({}, [])


def test_a_new_cluster_runs_no_migration():
    with SimCluster(Renamed) as cluster:
        cluster.write(["add", {"name": "Ada Lovelace", "age": 36}])
        assert cluster.read(["state"]) == [0, 0, ["Lovelace"]]


@pytest.mark.parametrize("cure", ["code", "data", "going back"])
def test_after_a_migration_has_raised_the_cluster_goes_on_as_before(hotel, cure):
    @define
    class Curable(Hotel):
        @command
        def drop(self, number: int) -> None:
            del self.guests[number]

    @define
    class Failing(Renamed, retired=["guests", "drop"]):
        @command
        def drop(self, number: int) -> None:
            del self.guests[number]

    @define
    class Working(Failing):
        person = Corrected.person

    roll_out(hotel, Curable)
    add(hotel, "Plato")
    roll_out(hotel, Failing)
    hotel.advance(5)
    add(hotel, "Alan Turing")
    assert (hotel.read(["state"]), hotel.problems()) == ([0, 3, []], ["migration"])
    error = hotel.nodes[hotel.leader].status()["migration_error"]
    assert "split_names() raised TypeError in " in error
    assert "test_migrations.py:" in error
    assert "Plato" not in error

    if cure == "going back":
        roll_out(hotel, Curable)
        restart_all(hotel)
        assert len(hotel.read(["everyone"])) == 3
    elif cure == "code":
        roll_out(hotel, Working)
        hotel.run(hotel.caller.finalize_upgrade())
        restart_all(hotel)
        assert hotel.read(["state"]) == [1, 0, ["Lovelace", "", "Turing"]]
    else:
        with pytest.raises(Refused, match="did not happen: the migration split_names"):
            hotel.run(hotel.caller.finalize_upgrade())
        hotel.write(["drop", {"number": 2}])
        hotel.run(hotel.caller.finalize_upgrade())
        restart_all(hotel)
        assert hotel.read(["state"]) == [1, 0, ["Lovelace", "Turing"]]
    assert (hotel.failures(), hotel.problems()) == ({}, [])


def test_the_status_names_a_frozen_exception_of_a_migration(hotel):
    @dataclass(frozen=True)
    class NoSurname(Exception):
        number: int

    @define
    class Failing(Hotel, version=2):
        @migration(2)
        def check_names(self) -> None:
            raise NoSurname(1)

    add(hotel, "Plato")
    roll_out(hotel, Failing)
    hotel.advance(5)
    error = hotel.nodes[hotel.leader].status()["migration_error"]
    assert "check_names() raised NoSurname in " in error


def test_a_failed_migration_stays_failed_when_all_nodes_get_corrected_code_at_once(hotel):
    add(hotel, "Plato")
    roll_out(hotel, Renamed)
    add(hotel, "Alan Turing")
    hotel.code = Corrected
    restart_all(hotel)
    hotel.run(hotel.caller.finalize_upgrade())
    assert hotel.read(["state"]) == [1, 0, ["Lovelace", "", "Turing"]]
    assert (hotel.failures(), hotel.problems()) == ({}, [])


@pytest.mark.parametrize("uncommitted", [0, 3])
def test_a_former_leader_with_corrected_code_waits_for_the_skip(uncommitted):
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Plato")
        roll_out(hotel, Renamed)
        hotel.read(["everyone"])
        leader, logs = hotel.leader, [each.context.server.log for each in hotel.nodes.values()]
        last = max(each.last_index for each in logs)
        hotel.caller.finalize_upgrade(1).addErrback(lambda _: None)
        hotel.until(lambda: all(each.last_index > last for each in logs))
        hotel.cut_off(leader)
        for _ in range(uncommitted):
            hotel.nodes[leader].write(["add", {"name": "A B", "age": 1}]).addErrback(lambda _: None)
        hotel.advance(0.5)
        hotel.crash(leader)
        hotel.advance(10)
        hotel.install(leader, Corrected)
        hotel.advance(3)
        assert hotel.failures() == {}
        assert len({each.status()["digest"] for each in hotel.nodes.values()}) == 1


@pytest.mark.parametrize("step", [0.001, 0.002, 0.003])
def test_corrected_code_waits_for_a_skip_that_a_new_leader_has_yet_to_commit(step):
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Plato")
        roll_out(hotel, Renamed)
        hotel.read(["everyone"])
        leader, down, outcome = hotel.nodes[hotel.leader], hotel.follower, []
        log = leader.context.server.log
        last = log.last_index
        hotel.caller.finalize_upgrade(5).addBoth(outcome.append)
        hotel.until(lambda: log.last_index > last)
        hotel.cut_off(down)
        hotel.crash(down)
        guest = {"name": "A " + "x" * 20_000, "age": 1}
        while not outcome:
            for _ in range(5 * (log.last_index < last + 100)):
                leader.write(["add", guest]).addErrback(lambda _: None)
            hotel.advance(step)
        hotel.crash(hotel.leader)
        hotel.advance(60)
        hotel.install(down, Corrected)
        hotel.advance(8)
        assert hotel.failures() == {}
        add(hotel, "Alan Turing")


def test_a_start_does_not_trust_a_skip_that_is_not_committed():
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Plato")
        roll_out(hotel, Renamed)
        hotel.advance(20)
        leader, others = hotel.leader, sorted(hotel.nodes.keys() - {hotel.leader})
        log = hotel.nodes[leader].context.server.log
        skip_index = log.last_index + 2
        hotel.caller.finalize_upgrade(1).addErrback(lambda _: None)
        hotel.until(lambda: log.last_index == skip_index)
        for id in others:
            hotel.crash(id)
        hotel.advance(0.05)
        hotel.crash(leader)
        for id in [*others, leader]:
            hotel.install(id, Corrected)
            hotel.advance(5)
        assert hotel.failures() == {}
        assert hotel.read(["state"]) == [1, 0, [""]]
        assert len({each.status()["digest"] for each in hotel.nodes.values()}) == 1


def test_corrected_code_waits_for_the_skip_while_its_disk_is_full():
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Plato")
        roll_out(hotel, Renamed)
        hotel.read(["everyone"])
        full = hotel.follower
        log = hotel.nodes[full].context.server.log
        last = log.last_index
        hotel.caller.finalize_upgrade(5).addErrback(lambda _: None)
        hotel.until(lambda: log.last_index > last)
        hotel._disks[full].full = True
        hotel.advance(5)
        roll_out(hotel, Corrected)
        hotel._disks[full].full = False
        hotel.advance(5)
        assert hotel.failures() == {}


@pytest.mark.parametrize("entries", [0, 1], ids=["rare snapshots", "frequent snapshots"])
def test_the_former_code_starts_after_the_restore_of_an_empty_backup(entries, tmp_path):
    @define
    class Larger(Hotel, version=2):
        visits: int = 0

    with Deployment(Hotel, upgrades="manual", bounds=Bounds(snapshot_entries=entries)) as hotel:
        hotel.run(hotel.caller.backup(tmp_path / "backup"))
        add(hotel, "Plato")
        roll_out(hotel, Larger)
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
        hotel.advance(2)
        roll_out(hotel, Hotel)
        assert (hotel.read(["everyone"]), hotel.failures()) == ([], {})


@pytest.mark.parametrize("upgrades", ["automatic", "manual"])
def test_former_code_stops_at_the_restore_that_filled_a_new_cluster(upgrades, tmp_path):
    with Deployment(Renamed, upgrades=upgrades) as source:
        add(source, "Ada Lovelace")
        source.run(source.caller.backup(tmp_path / "backup"))
    with Deployment(Renamed) as hotel:
        hotel.advance(3)
        hotel.crash(late := hotel.follower)
        hotel.run(hotel.caller.restore(tmp_path / "backup"))
        hotel.install(late, Hotel)
        hotel.advance(5)
        assert "the restore at entry" in str(hotel.failures()[late])
        hotel.install(late, Renamed)
        hotel.advance(5)
        assert hotel.nodes[late].replica.machine.query(["state"])[2] == ["Lovelace"]
        assert hotel.failures() == {}


def test_a_schema_of_a_later_format_is_no_refusal(monkeypatch):
    with Deployment(Hotel, nodes=1) as hotel:
        add(hotel, "Plato")
        chunks = list(hotel.nodes["n1"].replica.machine.snapshot())
    machine = IStateMachine(Hotel())
    monkeypatch.setattr("raft.objects.frozen.schema.FORMAT", 1)
    with pytest.raises(NewerState, match="format 2"):
        machine.restore(iter(chunks))


def test_a_migration_that_stops_the_nodes_can_be_skipped(hotel):
    @define
    class Stopping(Renamed):
        def person(self, name: str) -> Person:
            raise OSError("on every node")

    roll_out(hotel, Stopping)
    skip_the_failure(hotel)
    assert hotel.read(["state"]) == [0, 1, []]
    roll_out(hotel, Renamed)
    hotel.run(hotel.caller.finalize_upgrade())
    assert hotel.read(["state"]) == [1, 0, ["Lovelace"]]


def test_a_node_whose_migration_gives_another_result_stops(hotel):
    @define
    class Shouting(Renamed):
        def person(self, name: str) -> Person:
            return Person(*name.upper().split())

    for id, code in (("n1", Shouting), ("n2", Renamed), ("n3", Renamed)):
        hotel.install(id, code)
        hotel.advance(2)
    hotel.until(hotel.failures)
    assert list(hotel.failures()) == ["n1"]


@define
class Abbreviated(Renamed, version=3):
    @migration(3)
    def abbreviate(self) -> None:
        self.runs += 10
        for number, person in self.people.items():
            self.people[number] = Person(person.first, person.last[0])


@define
class Emptied(Renamed):
    @migration(2)
    def split_names(self) -> None:
        raise NotImplementedError


def test_a_switch_runs_one_migration_so_the_release_in_between_is_needed(hotel, tmp_path):
    hotel.run(hotel.caller.backup(tmp_path / "backup"))
    with pytest.raises(BadConfiguration, match="upgrade to the release of version 2 first"):
        hotel.install("n1", Abbreviated)
    hotel.install("n1", Hotel)
    roll_out(hotel, Renamed)
    roll_out(hotel, Abbreviated)
    restart_all(hotel)
    with pytest.raises(BadBackup, match="upgrade to the release of version 2 first"):
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
    assert hotel.read(["state"]) == [11, 0, ["L"]]


def test_a_start_checks_the_switch_from_the_schema_of_a_restored_backup(tmp_path):
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Ada Lovelace")
        hotel.run(hotel.caller.backup(tmp_path / "backup"))
        roll_out(hotel, Renamed)
        hotel.run(hotel.caller.finalize_upgrade())
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
        hotel.advance(2)
        with pytest.raises(BadConfiguration, match="upgrade to the release of version 2 first"):
            hotel.install("n1", Abbreviated)
        hotel.install("n1", Renamed)


def test_the_leader_refuses_a_switch_that_no_start_has_checked(tmp_path, monkeypatch):
    monkeypatch.setattr(ObjectMachine, "check_start", lambda *_: None)
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Ada Lovelace")
        hotel.run(hotel.caller.backup(tmp_path / "backup"))
        roll_out(hotel, Renamed)
        hotel.run(hotel.caller.finalize_upgrade())
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
        hotel.advance(2)
        roll_out(hotel, Abbreviated)
        with pytest.raises(Refused, match="upgrade to the release of version 2 first"):
            hotel.run(hotel.caller.finalize_upgrade())
        assert (hotel.read(["state"]), hotel.problems()) == ([0, 1, []], ["migration"])
        roll_out(hotel, Renamed)
        hotel.run(hotel.caller.finalize_upgrade())
        assert (hotel.read(["state"]), hotel.problems()) == ([1, 0, ["Lovelace"]], [])


def test_a_release_whose_command_moves_the_data_cannot_be_left_out(hotel):
    @define
    class Moving(Hotel):
        names: Table[int, str] = Factory(Table)

        @command
        def move(self) -> None:
            self.names.update((number, each.name) for number, each in self.guests.items())

    @define
    class Moved(Moving, retired=["guests", "add", "move"]): ...

    with pytest.raises(BadConfiguration, match="upgrade to a release in which it is not retired"):
        hotel.install("n1", Moved)
    hotel.install("n1", Hotel)
    roll_out(hotel, Moving)
    roll_out(hotel, Moved)
    assert hotel.read(["everyone"]) == []


def test_no_migration_runs_beside_a_retired_field_that_the_cluster_never_had(hotel, tmp_path):
    @define
    class Later(Renamed, retired=["guests", "people", "add"]): ...

    hotel.run(hotel.caller.backup(tmp_path / "backup"))
    with pytest.raises(BadConfiguration, match=r"Later\.people is retired, and the release"):
        hotel.install("n1", Later)
    hotel.install("n1", Hotel)
    roll_out(hotel, Renamed)
    roll_out(hotel, Later)
    with pytest.raises(BadBackup, match=r"Later\.people is retired, and the release"):
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
    assert (hotel.nodes["n1"].replica.machine._instance.runs, hotel.failures()) == (1, {})


def test_a_field_that_was_retired_before_a_migration_may_stay_but_not_come_back(hotel):
    @define
    class Retiring(Hotel, retired=["calls"]):
        calls: int = 0

    @define
    class Migrating(Renamed, retired=["guests", "calls"]):
        calls: int = 0

    @define
    class Counting(Migrating, version=3, retired=["guests"]): ...

    for code in (Retiring, Migrating):
        roll_out(hotel, code)
    assert (hotel.read(["state"]), hotel.failures()) == ([1, 0, ["Lovelace"]], {})
    with pytest.raises(BadConfiguration, match="calls was retired in version 2 of the stored"):
        hotel.install("n1", Counting)


def test_a_migration_cannot_move_rows_into_a_retired_table(hotel):
    @define
    class Retiring(Hotel, retired=["people"]):
        people: Table[int, Person] = Factory(Table)

    @define
    class Mistaken(Renamed, retired=["guests", "people"]): ...

    roll_out(hotel, Retiring)
    roll_out(hotel, Mistaken)
    error = hotel.nodes[hotel.leader].status()["migration_error"]
    assert "people is retired, and the class has a migration" in error
    roll_out(hotel, Renamed)
    hotel.run(hotel.caller.finalize_upgrade())
    restart_all(hotel)
    assert (hotel.read(["state"]), hotel.failures()) == ([1, 0, ["Lovelace"]], {})


def test_a_joining_node_restarts_with_a_part_of_the_history():
    with Deployment(Hotel, bounds=Bounds(trailing_entries=0)) as hotel:
        add(hotel, "Ada Lovelace")
        for node in hotel.nodes.values():
            hotel.run(node.take_snapshot())
        roll_out(hotel, Renamed)
        roll_out(hotel, Abbreviated)
        hotel._disks["n4"], hotel._settings["first_members"] = MemoryStorage(), ()
        hotel.restart("n4")
        newcomer = Member("n4", "", "tcp:127.0.0.1:7004", "tcp:127.0.0.1:7104")
        joined = hotel.caller.set_configuration([newcomer], 50)
        while not hotel.nodes["n4"].replica.last_applied:
            hotel.advance(0.0001)
        assert hotel.nodes["n4"].replica.class_machine.active.version == 1
        hotel.install("n4")
        hotel.run(joined)
        assert hotel.failures() == {}


def test_schemas_with_retired_fields_stay_readable():
    entry = bytes.fromhex("93a161c4027b7d91a472756e73")
    assert records.decode_schema(entry) == ("a", b"{}")
    stored = b'{"commands":{},"format":2,"refusals":{},"retired":["runs"],"state":{},"version":1}'
    assert Schema.decode(stored).retired == ("runs",)
    assert Schema.decode(stored).encode() == stored


def test_a_switch_is_replayed_by_code_that_has_added_and_retired_a_field_since(hotel):
    @define
    class Counting(Renamed):
        calls: int = 0

        def person(self, name: str) -> Person:
            self.calls += 1
            return Person(*name.split())

    @define
    class NotCounting(Counting, retired=["guests", "calls"]): ...

    for code in (Renamed, Counting, NotCounting):
        roll_out(hotel, code)
    assert (hotel.read(["state"]), hotel.failures()) == ([1, 0, ["Lovelace"]], {})


def test_no_switch_is_appended_during_a_restore(hotel, tmp_path, monkeypatch):
    hotel.run(hotel.caller.backup(tmp_path / "backup"))
    roll_out(hotel, Renamed)
    hotel.advance(30)
    leader = hotel.nodes[hotel.leader]
    machine, appended = leader.replica.class_machine, []
    restoring = machine.restoring

    def slowly(chunks):
        yield from restoring(chunks)
        # The backup's schema is active already, as while a large former state is freed.
        for _ in range(5):
            leader.turns.review()
            appended.append(leader.status()["last_index"])
            yield

    monkeypatch.setattr(machine, "restoring", slowly)
    monkeypatch.setattr(leader.replica._work, "clock", lambda: math.inf)
    index = hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
    hotel.advance(3)
    assert appended == [index] * 5
    assert (hotel.read(["state"]), hotel.failures()) == ([1, 0, ["Lovelace"]], {})


def test_a_snapshot_knows_which_failed_switch_still_needs_a_skip_entry(hotel):
    replica = hotel.nodes["n1"].replica
    for unconfirmed in ({replica.last_applied}, set()):
        replica.skips.unconfirmed = unconfirmed
        meta, chunks = replica.snapshot()
        replica.skips.unconfirmed = set()
        other = Replica(IStateMachine(Hotel()))
        other.skips.unconfirmed = {1}
        other.restore(meta, iter(list(chunks)))
        assert other.skips.unconfirmed == unconfirmed


def test_code_without_the_body_does_not_replay_a_restore_as_refused(tmp_path):
    with Deployment(Hotel, nodes=1) as old:
        add(old, "Ada Lovelace")
        old.run(old.caller.backup(tmp_path / "backup"))
    with Deployment(Renamed, nodes=1) as hotel:
        add(hotel, "Alan Turing")
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
        hotel.advance(5)
        with pytest.raises(RaftError, match=r"split_names\(\) is deleted"):
            hotel.install("n1", Emptied)
        hotel.install("n1", Renamed)
        assert hotel.read(["state"]) == [1, 0, ["Lovelace"]]


def test_a_leader_on_which_alone_a_migration_fails_does_not_undo_the_switch():
    @define
    class Lacking(Renamed):
        def person(self, name: str) -> Person:
            raise ImportError

    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Ada Lovelace")
        for id, code in (("n1", Lacking), ("n2", Renamed), ("n3", Renamed)):
            hotel.install(id, code)
            hotel.advance(2)
        hotel.run(hotel.caller.transfer_leadership("n1"))
        hotel.advance(1)
        hotel.nodes["n1"].finalize_upgrade().addErrback(lambda _: None)
        hotel.advance(5)
        assert (list(hotel.failures()), hotel.read(["state"])) == (["n1"], [1, 0, ["Lovelace"]])


def test_a_failed_migration_is_forgotten_after_a_switch_and_at_a_restore(hotel, tmp_path):
    def restore(name):
        hotel.run(hotel.caller.restore(tmp_path / name, replace=True))
        hotel.advance(15)
        return hotel.read(["state"]), hotel.problems()

    hotel.run(hotel.caller.backup(tmp_path / "good"))
    add(hotel, "Plato")
    hotel.run(hotel.caller.backup(tmp_path / "bad"))
    roll_out(hotel, Renamed)
    assert restore("bad") == ([0, 2, []], ["migration"])
    assert restore("good") == ([1, 0, ["Lovelace"]], [])


def test_a_migration_stays_declared_so_that_an_old_backup_is_not_taken_for_migrated(
    hotel, tmp_path
):
    @define
    class Forgetful(Hotel, version=2, retired=["guests"]):
        people: Table[int, Person] = Factory(Table)
        runs: int = 0

    hotel.run(hotel.caller.backup(tmp_path / "backup"))
    roll_out(hotel, Renamed)
    hotel.advance(3)
    with pytest.raises(BadConfiguration, match="migration to version 2 is gone"):
        hotel.install("n1", Forgetful)
    with pytest.raises(BadConfiguration, match=r"split_names\(\) is deleted.*raft snapshot"):
        hotel.install("n1", Emptied)
    hotel.install("n1", Renamed)
    hotel.advance(2)
    for node in hotel.nodes.values():
        hotel.run(node.take_snapshot())
    hotel.install("n2", Emptied)
    hotel.advance(2)
    hotel.run(hotel.caller.transfer_leadership("n1"))
    with pytest.raises(BadBackup, match="n2 may be unable to read the backup"):
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
    roll_out(hotel, Emptied)
    with pytest.raises(BadBackup, match=r"split_names\(\) is deleted"):
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
    assert (hotel.read(["state"]), hotel.problems()) == ([1, 0, ["Lovelace"]], [])


def test_a_migration_that_would_never_run_is_refused(hotel):
    @define
    class Second(Hotel, version=2):
        pass

    @define
    class Late(Second):
        @migration(2)
        def reset(self) -> None:
            self.count = 0

    roll_out(hotel, Second)
    hotel.advance(3)
    with pytest.raises(BadConfiguration, match="give the class and the migration version 3"):
        hotel.install("n1", Late)


def test_wrong_migrations_are_refused_at_the_start():
    with pytest.raises(BadConfiguration, match=r"write @migration\(2\)"):
        migration(lambda self: None)

    @define
    class Ahead(Hotel):
        @migration(2)
        def change(self) -> None: ...

    @define
    class Demanding(Hotel, version=2):
        @migration(2)
        def change(self, how) -> None: ...

    @define
    class Twice(Renamed):
        @migration(2)
        def change(self) -> None: ...

    for code, text in ((Ahead, "version=2"), (Demanding, "without arguments"), (Twice, "join")):
        with pytest.raises(BadConfiguration, match=text):
            SimCluster(code)


def test_a_migration_can_start_timers_for_the_rows_that_exist(hotel):
    @define
    class Expiring(Coordinated, version=2):
        guests: Table[int, Guest] = Factory(Table)
        count: int = 0

        @command
        def add(self, name: str, age: int) -> None:
            self.count += 1
            self.guests[self.count] = Guest(name, age)

        @query
        def everyone(self) -> list[Guest]:
            return list(self.guests.values())

        @migration(2)
        def let_all_expire(self) -> None:
            for number in self.guests:
                self.start_timer(str(number), 60, self.leave, number)

        @command
        def leave(self, number: int) -> None:
            del self.guests[number]

    roll_out(hotel, Expiring)
    hotel.advance(50)
    assert len(hotel.read(["everyone"])) == 1
    hotel.advance(20)
    assert hotel.read(["everyone"]) == []


@frozen
class WideGuest:
    name: str | None
    age: int | float


@define
class Wide(Hotel):
    guests: Table[int, WideGuest] = Factory(Table)
    count: int | None = 0

    @command
    def add(self, name: str | None, age: int) -> None:
        self.count = (self.count or 0) + 1
        self.guests[self.count] = WideGuest(name, age)

    @query
    def everyone(self) -> list[WideGuest]:
        return list(self.guests.values())


def test_a_type_can_be_widened_by_a_rolling_upgrade(hotel):
    hotel.install("n1", Wide)
    add(hotel, "Bo")
    with pytest.raises(CommandError, match="bad-argument"):
        add(hotel, None)
    roll_out(hotel, Wide)
    hotel.advance(3)
    add(hotel, None)
    hotel.run(hotel.nodes["n2"].take_snapshot())
    restart_all(hotel)
    assert [each["name"] for each in hotel.read(["everyone"])] == ["Ada Lovelace", "Bo", None]
    assert (hotel.failures(), hotel.problems()) == ({}, [])
    with pytest.raises(BadConfiguration, match="cannot replay"):
        hotel.install("n1", Hotel)


def test_a_migration_sees_the_version_of_its_own_release(hotel):
    @define
    class Fourth(Hotel, version=4):
        seen: tuple[int, ...] = ()

        @migration(2)
        def second(self) -> None:
            self.seen += (self.active_version,)

        @query
        def versions(self) -> list[int]:
            return [*self.seen, self.active_version]

    roll_out(hotel, Fourth)
    hotel.advance(3)
    assert hotel.read(["versions"]) == [2, 4]


def test_a_new_cluster_with_manual_upgrades_and_a_migration_restarts():
    with Deployment(Renamed, upgrades="manual") as cluster:
        cluster.install("n3")
        add(cluster, "Ada Lovelace")
        restart_all(cluster)
        assert (cluster.read(["state"]), cluster.problems()) == ([0, 0, ["Lovelace"]], [])


@pytest.mark.parametrize("from_snapshot", [False, True])
def test_only_finalize_tries_a_failed_migration_again(hotel, from_snapshot):
    @define
    class Third(Corrected, version=3):
        @migration(3)
        def count_again(self) -> None:
            self.runs += 10

    add(hotel, "Plato")
    roll_out(hotel, Renamed)
    hotel.advance(3)
    for node in hotel.nodes.values() if from_snapshot else ():
        hotel.run(node.take_snapshot())
    restart_all(hotel)
    roll_out(hotel, Corrected)
    assert (hotel.read(["state"]), hotel.problems()) == ([0, 2, []], ["migration"])
    assert len(hotel.nodes[hotel.leader].status()["skipped"]) == 1
    hotel.run(hotel.caller.finalize_upgrade())
    hotel.advance(2)
    roll_out(hotel, Third)
    hotel.advance(3)
    assert hotel.read(["state"]) == [11, 0, ["Lovelace", ""]]
    assert (hotel.failures(), hotel.problems()) == ({}, [])


def test_a_node_that_missed_the_failure_goes_back_once_it_has_caught_up():
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Plato")
        roll_out(hotel, Renamed)
        log = hotel.nodes[absent := hotel.follower].context.server.log
        last_index = log.last_index
        hotel.nodes[hotel.leader].finalize_upgrade().addErrback(lambda _: None)
        hotel.advance(0.0005)
        assert log.last_index == last_index + 1
        hotel.crash(absent)
        hotel.advance(3)
        with pytest.raises(BadConfiguration, match="cannot replay"):
            hotel.install(absent, Hotel)
        hotel.install(absent, Renamed)
        hotel.advance(3)
        roll_out(hotel, Hotel)
        assert (hotel.failures(), hotel.problems()) == ({}, [])


def test_a_lock_is_lost_when_a_backup_from_before_coordination_is_restored(tmp_path):
    @define
    class WithLocks(Coordinated, version=2):
        guests: Table[int, Guest] = Factory(Table)
        count: int = 0
        add = Hotel.add

        def _running(self) -> None: ...

        @command
        def later(self) -> None:
            self.start_timer("soon", 1, self.later)

    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Ada Lovelace")
        hotel.run(hotel.caller.backup(tmp_path / "backup"))
        roll_out(hotel, WithLocks)
        hotel.run(hotel.caller.finalize_upgrade())
        hotel.write(["later"])
        with pytest.raises(BadConfiguration, match=r"data: its version.*was Coordinated, and must"):
            hotel.install("n1", Hotel)
        hotel.install("n1", WithLocks)
        hotel.advance(2)
        lost = hotel.run(hotel.coordination().lock("desk").acquire()).lost
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
        hotel.advance(10)
        assert lost.called


@pytest.mark.slow
@pytest.mark.parametrize("code", [Hotel, Corrected])
def test_a_new_member_waits_for_the_skip_behind_a_failed_migration(code):
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Plato")
        roll_out(hotel, Renamed)
        leader = hotel.nodes[hotel.leader]
        leader.finalize_upgrade().addErrback(lambda _: None)
        hotel.advance(0.0005)
        for _ in range(70):
            leader.write(["add", {"name": "x " + "y" * 200_000, "age": 1}])
        hotel.advance(3)
        roll_out(hotel, code)
        hotel._disks["n4"], hotel._settings["first_members"] = MemoryStorage(), ()
        hotel.install("n4", code)
        members = hotel.nodes["n1"].replica.configuration.members
        newcomer = Member("n4", "", "tcp:127.0.0.1:7004", "tcp:127.0.0.1:7104")
        hotel.run(hotel.client().set_configuration([*members, newcomer]))
        hotel.advance(3)
        assert hotel.failures() == {}
        assert len({each.status()["digest"] for each in hotel.nodes.values()}) == 1


def test_a_command_that_uses_a_migrated_field_in_every_version_is_refused():
    @define
    class Forgotten(Renamed):
        @command
        def add(self, name: str, age: int) -> None:
            self.count += 1
            self.guests[self.count], self.people[self.count] = Guest(name, age), self.person(name)

    with pytest.raises(
        BadConfiguration, match="guests is retired in version 2, but the command add"
    ):
        IStateMachine(Forgotten())


@pytest.mark.parametrize(
    "use",
    [
        lambda self: self.guests.update({1: Guest("Ada", 36)}),
        lambda self: self.guests.pop(1, None),
        lambda self: 1 in self.guests,
        lambda self: setattr(self, "count", 0),
        lambda self: setattr(self, "count", self.count + 1),
        lambda self: f"{self.count}",
        lambda self: self.count == 0,
        lambda self: self.count is None,
        lambda self: self.people.get(self.count),
        lambda self: ignoring_errors(lambda: getattr(self, "guests", {}).setdefault(1)),
        lambda self: delattr(self, "count"),
        lambda self: self.guests.get,
        lambda self: ignoring_errors(lambda: self.guests.clear()),
        lambda self: ignoring_errors(lambda: self.count) or 1 // 0,
    ],
)
def test_a_use_of_a_migrated_field_fails_instead_of_being_lost(hotel, use, logged_texts):
    @define
    class Overlooked(Renamed, retired=["guests", "count"]):
        @command
        def add(self, name: str, age: int) -> None:
            self.runs += 10
            use(self)

    for node in hotel.nodes.values():
        hotel.run(node.take_snapshot())
    roll_out(hotel, Overlooked)
    with pytest.raises(CommandFailed):
        add(hotel, "Grace Hopper")
    assert any("is retired, and the class has a migration" in each for each in logged_texts)
    assert any(f"in {__file__}:" in each for each in logged_texts)
    restart_all(hotel)
    assert (hotel.read(["state"]), hotel.failures()) == ([1, 0, ["Lovelace"]], {})


@pytest.mark.parametrize("slots", [False, True])
def test_a_migrated_field_fails_only_in_its_own_object_and_not_in_its_repr(slots):
    @define(slots=slots)
    class Shop(Replicated, version=2, retired=["old"]):
        old: int = 7

        @migration(2)
        def move(self) -> None: ...

        @query
        def peek(self) -> int:
            return self.old

        @query
        def show(self) -> str:
            return repr(self)

    with SimCluster(Shop) as cluster:
        with pytest.raises(CommandFailed):
            cluster.read(["peek"])
        assert cluster.read(["show"]).endswith("Shop(old=7)")
    assert (Shop().old, Shop(old=3).old) == (7, 3)


def test_a_migrated_table_cannot_be_used_through_a_private_attribute():
    @define(slots=False)
    class Shop(Replicated, version=2, retired=["old"]):
        old: Table[int, int] = Factory(Table)

        def __attrs_post_init__(self):
            self._by_kind = {"order": self.old}

        @migration(2)
        def move(self) -> None: ...

        @command
        def put(self) -> None:
            self._by_kind["order"][1] = 1

    with SimCluster(Shop) as cluster, pytest.raises(CommandFailed):
        cluster.write(["put"])


def test_a_migration_fails_even_if_it_catches_the_error_for_calling_a_command(hotel):
    @define
    class Skipping(Renamed):
        @migration(2)
        def split_names(self) -> None:
            for guest in self.guests.values():
                with suppress(ValueError):
                    self.add(guest.name, guest.age)

    roll_out(hotel, Skipping)
    assert "cannot call a command" in hotel.nodes[hotel.leader].status()["migration_error"]
    assert hotel.read(["state"]) == [0, 1, []]


def test_a_new_field_cannot_have_the_name_of_a_migrated_one_in_the_log(hotel):
    @define
    class Retiring(Renamed, retired=["guests", "calls"]):
        calls: int = 0

        @command
        def ring(self) -> None: ...

    @define
    class Deleted(Renamed):
        @command
        def ring(self) -> None: ...

    @define
    class Reusing(Renamed):
        calls: int = 0

        @command
        def ring(self) -> None:
            self.calls += 1

    for code in (Renamed, Retiring, Deleted):
        roll_out(hotel, code)
    with pytest.raises(BadConfiguration, match="give a new field another name"):
        hotel.install("n1", Reusing)


def test_new_code_starts_after_a_crash_right_behind_a_migration(monkeypatch):
    monkeypatch.setattr("raft.node.integrity.checkpoints.PERIOD_SECONDS", 1e6)
    monkeypatch.setattr("raft.node.integrity.checkpoints.BURST", 0)

    @define
    class Crashing(Renamed):
        @command
        def pay(self) -> None:
            raise PermissionError(13, "denied")

    @define
    class Fixed(Renamed):
        paid: int = 0

        @command
        def pay(self) -> None:
            self.paid += 1

    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Ada Lovelace")
        roll_out(hotel, Crashing)
        hotel.run(hotel.caller.finalize_upgrade())
        hotel.caller.write(["pay"]).addErrback(lambda _: None)
        hotel.until(lambda: len(hotel.failures()) >= 2)
        for id in sorted(hotel.nodes):
            hotel.install(id, Fixed)
        hotel.advance(3)
        assert (hotel.read(["state"])[0], hotel.failures()) == (1, {})


def test_no_write_comes_between_a_restore_and_its_migration(hotel, tmp_path):
    hotel.run(hotel.caller.backup(tmp_path / "backup"))
    roll_out(hotel, Renamed)
    hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
    add(hotel, "Grace Hopper")
    replica = hotel.nodes[hotel.leader].replica
    assert replica.migrated_index == replica.revived_index + 1


def in_a_thread(work):
    thread = threading.Thread(target=ignoring_errors, args=[work])
    thread.start()
    thread.join()


@pytest.mark.parametrize(
    "inspect",
    [
        str,
        lambda self: self == type(self)(),
        lambda self: json.dumps(asdict(self), default=str),
        pretty_repr,
        lambda self: in_a_thread(lambda: len(self.name)),
    ],
)
def test_inspecting_an_object_with_a_migrated_field_fails_no_call(inspect):
    @define
    class Shop(Replicated, version=2, retired=["name"]):
        name: Table[int, int] = Factory(Table)

        @migration(2)
        def move(self) -> None: ...

        @command
        def work(self) -> int:
            inspect(self)
            return 1

        def __str__(self):
            return str(self.size())

        def size(self):
            return len(self.name)

    with SimCluster(Shop) as cluster:
        assert cluster.write(["work"]) == 1


def test_a_migration_cannot_store_a_row_in_the_table_that_it_retires(hotel):
    @define
    class InPlace(Renamed):
        @migration(2)
        def split_names(self) -> None:
            self.guests[1] = self.guests.pop(1)

    roll_out(hotel, InPlace)
    assert "it stores a row in guests" in hotel.nodes[hotel.leader].status()["migration_error"]
    assert hotel.read(["state"]) == [0, 1, []]


@frozen
class Titled:
    name: str
    age: int
    title: str = ""


def test_a_migration_keeps_new_fields_in_a_copy_of_the_table_that_it_retires(hotel):
    @define
    class Copying(Hotel, version=2, retired=["guests", "add"]):
        guests: Table[int, Titled] = Factory(Table)
        titled: Table[int, Titled] = Factory(Table)

        @command
        def add(self, name: str, age: int) -> None:
            self.count += 1
            self.guests[self.count] = Titled(name, age)

        @migration(2)
        def move(self) -> None:
            rows = copy.copy(self.guests)
            rows[1] = Titled("Ada", 36, "Countess")
            self.titled.update(rows)

        @query
        def title(self) -> str:
            return self.titled[1].title

    roll_out(hotel, Copying)
    assert hotel.read(["title"]) == "Countess"


def test_a_backup_with_a_name_that_a_member_has_reused_is_refused(hotel, tmp_path):
    @define
    class Retiring(Renamed, retired=["guests", "calls"]):
        calls: int = 0

    @define
    class Reusing(Renamed):
        calls: int = 0

    for code in (Renamed, Retiring):
        roll_out(hotel, code)
    hotel.run(hotel.caller.backup(tmp_path / "backup"))
    roll_out(hotel, Renamed)
    for node in hotel.nodes.values():
        hotel.run(node.take_snapshot())
    hotel.install(min(hotel.nodes.keys() - {hotel.leader}), Reusing)
    hotel.advance(3)
    with pytest.raises(BadBackup, match="may be unable to read"):
        hotel.run(hotel.caller.restore(tmp_path / "backup", replace=True))
    assert hotel.failures() == {}


def test_a_migration_does_not_run_under_the_schema_of_a_faulty_release(hotel):
    @define
    class Larger(Corrected):
        added: int = 0

    roll_out(hotel, Exhausted)
    hotel.until(lambda: len(hotel.failures()) >= 2)
    failed = min(hotel.failures())
    with pytest.raises(BadConfiguration, match=r"has not completed.*raft skip \d+"):
        hotel.install(failed, Larger)
    hotel.install(failed, Exhausted)
    hotel.code = Larger
    skip_the_failure(hotel)
    hotel.run(hotel.caller.finalize_upgrade())
    assert hotel.read(["state"]) == [1, 0, ["Lovelace"]]


def test_a_held_node_reports_what_it_had_applied(hotel):
    applied = hotel.nodes["n1"].replica.last_applied
    hotel.install("n1", hold=True)
    status = hotel.nodes["n1"].status()
    assert (status["last_applied"], status["checkpoint_index"]) == (0, applied)


def test_a_migration_waits_for_a_comparison_of_the_latest_commands():
    numbers = itertools.count()

    @define
    class Careless(Hotel):
        @command
        def stamp(self) -> None:
            self.count = next(numbers)

    @define
    class Next(Renamed):
        stamp = Careless.stamp

    with Deployment(Careless, upgrades="manual") as hotel:
        add(hotel, "Plato")
        roll_out(hotel, Next)
        hotel.run(hotel.caller.write(["stamp"]))
        with pytest.raises(Refused, match="the states of the nodes differ"):
            hotel.run(hotel.caller.finalize_upgrade())


def test_a_migration_that_a_decorator_compiles_anew_is_not_left_out():
    def recompiled(function):
        return FunctionType(function.__code__, function.__globals__)

    @define
    class Checked(Hotel, version=2):
        @recompiled
        @migration(2)
        def move(self) -> None: ...

    with pytest.raises(BadConfiguration, match="a decorator hides this migration"):
        IStateMachine(Checked())


def test_a_method_cannot_be_the_migration_of_two_versions():
    with pytest.raises(BadConfiguration, match="marked for two versions"):
        migration(2)(migration(3)(lambda self: None))


def test_a_failed_migration_leaves_the_rows_of_format_1_as_they_are():
    @frozen
    class Regular(Guest):
        visits: int = 3

    @define
    class Storing(Hotel):
        @command
        def add(self, name: str, age: int) -> None:
            self.guests[1] = Regular(name, age)

    machine = IStateMachine(Storing())
    former = Direct(machine._instance, machine.compatible_schema)
    former.write(["add", {"name": "Plato", "age": 80}])
    node = Direct(Renamed(), machine.compatible_schema)
    node.machine.restore(iter([former.snapshot()]))
    with pytest.raises(MigrationFailed):
        node.machine.switch_to(node.machine.schema, node)
    assert b"visits" in node.snapshot()


def test_agreement_with_a_copy_does_not_rule_out_a_dispute(hotel):
    leader = hotel.nodes[hotel.leader]
    copy, other = sorted(hotel.nodes.keys() - {hotel.leader})
    hotel.crash(other)
    watch = hotel.nodes[copy].divergence
    hotel.nodes[copy].replica.copied_index = watch._confirmed_index + 1
    add(hotel, "Grace Hopper")
    index = leader.replica.last_applied
    hotel.advance(2)
    assert leader.divergence.agreed_index >= index
    assert not leader.divergence.is_settled(index)
    hotel.install(other)
    hotel.advance(3)
    assert leader.divergence.is_settled(index)


@pytest.mark.parametrize("upgrades", ["manual", "automatic"])
def test_no_migration_begins_while_the_states_are_in_dispute(upgrades):
    numbers = itertools.count()

    @define
    class Careless(Hotel):
        @command
        def stamp(self) -> None:
            self.count = next(numbers)

    @define
    class Next(Renamed):
        @command
        def stamp(self) -> None: ...

    with Deployment(Careless, upgrades=upgrades) as hotel:
        add(hotel, "Plato")
        hotel.write(["stamp"])
        for node in hotel.nodes.values():
            hotel.run(node.take_snapshot())
        hotel.code = Next
        restart_all(hotel)
        with pytest.raises(Refused, match="the states of the nodes differ"):
            hotel.run(hotel.caller.finalize_upgrade())
        assert not any(node.replica.skips.done for node in hotel.nodes.values())
        assert "End the dispute" in str(hotel.nodes[hotel.leader].status()["problems"])


def migrate_under_writes(hotel, leader_code, follower_code):
    """Ask for the switch with a write behind it, and return a list for that write's outcome."""
    add(hotel, "Plato")
    leader = hotel.leader
    for id in sorted(hotel.nodes):
        hotel.install(id, leader_code if id == leader else follower_code)
        hotel.advance(2)
    hotel.run(hotel.caller.transfer_leadership(leader))
    hotel.advance(1)
    node, outcome = hotel.nodes[leader], []
    log = node.context.server.log
    last = log.last_index
    node.finalize_upgrade(5).addErrback(lambda _: None)
    hotel.until(lambda: log.last_index > last)
    node.write(["add", {"name": "Zeno", "age": 1}]).addBoth(outcome.append)
    return outcome


@define
class Exhausted(Renamed):
    def person(self, name: str) -> Person:
        raise MemoryError


def test_no_write_behind_a_failed_migration_is_acknowledged_until_the_failure_is_final():
    with Deployment(Hotel, upgrades="manual") as hotel:
        outcome = migrate_under_writes(hotel, Renamed, Exhausted)
        leader = hotel.nodes[hotel.leader]
        hotel.until(lambda: len(hotel.failures()) == 2)
        assert "first start the voters that are down" in leader.status()["migration_error"]
        hotel.advance(30)
        assert outcome[0].check(Timeout)
        hotel.code = Corrected
        restart_all(hotel)
        assert (hotel.read(["state"])[0], hotel.failures()) == (1, {})


@pytest.mark.parametrize("has_digests", [True, False])
def test_writes_behind_a_migration_that_fails_everywhere_are_answered(has_digests, monkeypatch):
    with Deployment(Hotel, upgrades="manual") as hotel:
        outcome = migrate_under_writes(hotel, Renamed, Renamed)
        if not has_digests:
            own, at = hotel.nodes[hotel.leader].replica.rolling, Digest.at
            monkeypatch.setattr(Digest, "at", lambda self, i: at(self, i) if self is own else None)
        hotel.advance(3)
        assert outcome == [None]


def test_nothing_is_acknowledged_behind_a_migration_that_succeeds_on_the_leader_alone():
    with Deployment(Hotel, upgrades="manual") as hotel:
        leader = hotel.leader
        outcome = migrate_under_writes(hotel, Corrected, Renamed)
        hotel.nodes[leader].finalize_upgrade(5).addBoth(outcome.append)
        hotel.advance(10)
        assert list(hotel.failures()) == [leader]
        assert [isinstance(each, Failure) for each in outcome] == [True, True]


@pytest.mark.parametrize("has_digests", [True, False])
@pytest.mark.parametrize("nodes", [1, 3])
def test_writes_behind_a_migration_that_succeeds_are_answered(nodes, has_digests, monkeypatch):
    with Deployment(Hotel, nodes=nodes, upgrades="manual") as hotel:
        outcome = migrate_under_writes(hotel, Corrected, Corrected)
        leader = hotel.nodes[hotel.leader]
        if not has_digests:
            own, at = leader.replica.rolling, Digest.at
            monkeypatch.setattr(Digest, "at", lambda self, i: at(self, i) if self is own else None)
        hotel.advance(0.3 if has_digests else 1.5)
        assert outcome == [None]


def test_a_dispute_ends_the_wait_although_a_voter_is_frozen():
    with Deployment(Hotel, upgrades="manual") as hotel:
        outcome = migrate_under_writes(hotel, Corrected, Renamed)
        hotel.pause(hotel.follower)
        hotel.advance(2)
        assert outcome == [None]


def test_finalize_does_not_advise_removing_the_voter_that_would_decide_a_dispute():
    with Deployment(Hotel, upgrades="manual") as hotel:
        migrate_under_writes(hotel, Renamed, Corrected)
        hotel.crash(hotel.follower)
        hotel.advance(20)
        with pytest.raises(Refused, match="differ; remove no member"):
            hotel.run(hotel.caller.finalize_upgrade())


def test_a_leader_in_a_dispute_is_not_set_aside_before_its_removal_is_done():
    with Deployment(Hotel, nodes=2, upgrades="manual") as hotel:
        migrate_under_writes(hotel, Corrected, Renamed)
        hotel.advance(3)
        leader = hotel.nodes[hotel.leader]
        server, watch = leader.context.server, leader.divergence
        index = watch.dispute.index
        hotel.caller.remove(leader.id).addErrback(lambda _: None)
        while leader.id in server.configuration.ids:
            hotel.advance(0.0001)
        watch.ask(index)
        assert watch.narrowing is None


def test_finalize_reports_a_switch_without_a_migration_in_a_dispute(monkeypatch):
    @define
    class Next(Corrected, version=3): ...

    with Deployment(Hotel, nodes=2, upgrades="manual") as hotel:
        migrate_under_writes(hotel, Corrected, Corrected)
        hotel.advance(3)
        roll_out(hotel, Next)
        monkeypatch.setattr(DivergenceWatch, "is_disputed", True)
        assert hotel.run(hotel.caller.finalize_upgrade())


def test_a_leader_that_got_a_restored_state_as_a_snapshot_waits_for_finalize(hotel, tmp_path):
    hotel.run(hotel.caller.backup(tmp_path / "old"))
    bounds = Bounds(trailing_entries=0, trailing_bytes=0)
    with Deployment(Renamed, upgrades="manual", bounds=bounds) as new:
        new.cut_off(late := new.follower)
        # The first leader would queue the entries for that follower in its connection.
        (other,) = new.nodes.keys() - {late, new.leader}
        new.run(new.caller.transfer_leadership(other))
        new.run(new.caller.restore(tmp_path / "old", replace=True))
        new.advance(2)
        for id in sorted(new.nodes.keys() - {late}):
            new.run(new.nodes[id].take_snapshot())
        new.advance(1)
        new.heal()
        new.advance(10)
        new.run(new.caller.transfer_leadership(late))
        new.advance(5)
        assert new.nodes[late].replica.copied_index
        assert new.read(["state"]) == [0, 1, []]


def test_a_leader_that_is_removed_behind_a_migration_acknowledges_nothing():
    with Deployment(Hotel, upgrades="manual") as hotel:
        outcome = migrate_under_writes(hotel, Corrected, Renamed)
        leader = hotel.nodes[hotel.leader]
        others = [leader.replica.configuration.member(id) for id in hotel.nodes if id != leader.id]
        finalized = leader.finalize_upgrade(50)
        leader.set_configuration(others, replace=True).addErrback(lambda _: None)
        with pytest.raises(RaftError, match="removed during the switch"):
            hotel.run(finalized)
        hotel.advance(60)
        assert [isinstance(each, Failure) for each in outcome] == [True]


def test_the_status_names_the_wait_behind_a_migration():
    with Deployment(Hotel, nodes=2, upgrades="manual") as hotel:
        migrate_under_writes(hotel, Corrected, Exhausted)
        leader, follower = hotel.nodes[hotel.leader], hotel.follower
        hotel.until(hotel.failures)
        hotel.install(follower, Exhausted, hold=True)
        hotel.advance(1)
        hotel.run(hotel.caller.transfer_leadership(leader.id))
        hotel.advance(8)
        assert "result of a migration" in leader.status()["outage"]["cause"]
        assert "with the same code" in str(leader.status()["problems"][0])


@pytest.mark.parametrize("nodes", [2, 3])
def test_the_wait_behind_a_migration_ends_when_the_other_voters_are_removed(nodes):
    with Deployment(Hotel, nodes=nodes, upgrades="manual") as hotel:
        migrate_under_writes(hotel, Corrected, Exhausted)
        leader = hotel.nodes[hotel.leader]
        hotel.until(lambda: len(hotel.failures()) == nodes - 1)
        for id in sorted(hotel.nodes.keys() - {leader.id}):
            hotel.install(id, Exhausted, hold=True)
        hotel.advance(3)
        hotel.run(hotel.caller.transfer_leadership(leader.id))
        own = leader.replica.configuration.member(leader.id)
        leader.set_configuration([own], replace=True).addErrback(lambda _: None)
        hotel.advance(5)
        assert hotel.run(leader.write(["add", {"name": "Thales", "age": 1}])) is None


@pytest.mark.parametrize(
    ("nodes", "codes", "cause"),
    [
        (3, (Corrected, Exhausted), "needs a majority|no majority can store"),
        (2, (Corrected, Renamed), "states of the nodes differ"),
        (2, (Renamed, Corrected), "states of the nodes differ"),
    ],
)
def test_finalize_does_not_call_a_migration_final_without_a_majority(nodes, codes, cause):
    with Deployment(Hotel, nodes=nodes, upgrades="manual") as hotel:
        migrate_under_writes(hotel, *codes)
        with pytest.raises(RaftError, match=cause):
            hotel.run(hotel.caller.finalize_upgrade(20))


def test_a_leader_behind_its_followers_confirms_a_failed_migration():
    with Deployment(Hotel, upgrades="manual") as hotel:
        outcome = migrate_under_writes(hotel, Renamed, Renamed)
        leader = hotel.nodes[hotel.leader]
        # Followers do not wait at the switch, and send a digest with each of their snapshots.
        for index in range(1000, 1000 + MOST_COMPARED):
            leader.divergence.heard(hotel.follower, StateDigest(index, 1))
        hotel.advance(2.5)
        assert outcome == [None]


def test_the_status_calls_a_failure_not_final_after_the_leader_has_stepped_down():
    with Deployment(Hotel, upgrades="manual") as hotel:
        migrate_under_writes(hotel, Renamed, Exhausted)
        leader = hotel.nodes[hotel.leader]
        hotel.advance(30)
        assert "first start the voters that are down" in leader.status()["migration_error"]


def test_nodes_that_disagree_about_a_migration_keep_serving_and_can_be_removed():
    with Deployment(Hotel, nodes=2, upgrades="manual") as hotel:
        outcome = migrate_under_writes(hotel, Renamed, Corrected)
        hotel.advance(2.5)
        assert outcome == [None]
        leader = hotel.nodes[hotel.leader]
        own = leader.replica.configuration.member(hotel.leader)
        hotel.advance(3)
        hotel.run(leader.set_configuration([own], replace=True))
        hotel.advance(3)
        assert not leader.replica.skips.unconfirmed


def test_a_switch_that_is_not_applied_in_time_is_not_appended_again():
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Plato")
        roll_out(hotel, Renamed)
        hotel.read(["everyone"])
        leader = hotel.nodes[hotel.leader]
        disks = [disk for id, disk in hotel._disks.items() if id != hotel.leader]
        for is_full in (True, False):
            for disk in disks:
                disk.full = is_full
            if is_full:
                leader.finalize_upgrade(60).addErrback(lambda _: None)
            hotel.advance(20)
        assert len(leader.status()["skipped"]) == 1


def test_a_migration_collects_its_cyclic_garbage(hotel, request):
    # The tests of the simulator's commands raise the thresholds of their process.
    request.addfinalizer(partial(gc.set_threshold, *gc.get_threshold()))
    gc.set_threshold(700, 10, 10)
    freed, before = [], gc.get_threshold()

    class Cycle:
        def __del__(self):
            freed.append(None)

    @define
    class Littering(Renamed):
        def person(self, name: str) -> Person:
            freed.clear()
            for _ in range(50_000):
                cycle = Cycle()
                cycle.own = cycle
            return Person("", str(len(freed) > 25_000))

    roll_out(hotel, Littering)
    assert (hotel.read(["state"]), gc.get_threshold()) == ([1, 0, ["True"]], before)


def test_a_result_that_was_stored_and_then_changed_is_returned_as_changed():
    @define
    class Sorting(Replicated):
        rows: Table[int, tuple[int, ...]] = Factory(Table)

        @command
        def sort(self) -> tuple[int, ...]:
            self.rows[0] = items = [2, 1]
            items.sort()
            return items

    with Deployment(Sorting, nodes=1) as cluster:
        assert cluster.write(["sort"]) == [1, 2]


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, GeneratorExit])
def test_an_interrupted_migration_stops_the_node_and_runs_at_its_next_start(kind):
    signals = [kind()]

    @define
    class Interrupted(Renamed):
        def person(self, name: str) -> Person:
            if signals:
                raise signals.pop()
            return super().person(name)

    with Deployment(Hotel, nodes=1) as hotel:
        add(hotel, "Ada Lovelace")
        roll_out(hotel, Interrupted)
        assert f"{kind.__name__} at entry" in str(hotel.failures()["n1"])
        roll_out(hotel, Interrupted)
        assert hotel.read(["state"]) == [1, 0, ["Lovelace"]]


def test_an_interrupt_during_a_restore_stops_the_node(tmp_path, monkeypatch):
    def interrupt(*_):
        monkeypatch.undo()
        raise SystemExit

    with Deployment(Hotel, nodes=1) as hotel:
        add(hotel, "Ada Lovelace")
        hotel.run(hotel.caller.backup(tmp_path / "backup"))
        monkeypatch.setattr("raft.objects.frozen.state.State.replace", interrupt)
        hotel.caller.restore(tmp_path / "backup", replace=True).addErrback(lambda _: None)
        hotel.advance(2)
        assert "SystemExit at entry" in str(hotel.failures()["n1"])
        roll_out(hotel, Hotel)
        assert len(hotel.read(["everyone"])) == 1


def test_a_hidden_migration_is_refused():
    def timed(function):
        return lambda self: function(self)

    @define
    class Decorated(Hotel, version=2):
        @timed
        @migration(2)
        def convert(self) -> None: ...

    @define
    class Base(Hotel, version=2):
        @migration(2)
        def convert(self) -> None: ...

    @define
    class Overriding(Base):
        def convert(self) -> None: ...

    for code in (Decorated, Overriding):
        with pytest.raises(BadConfiguration, match=r"convert\(\): an override or a decorator"):
            IStateMachine(code())


def test_a_migration_that_assigns_no_field_fails(hotel):
    @define(slots=False)
    class Misspelt(Hotel, version=2):
        total: int = 0

        @migration(2)
        def convert(self) -> None:
            self.totl = self.count

    roll_out(hotel, Misspelt)
    assert "Misspelt.totl" in hotel.nodes["n1"].status()["migration_error"]


def test_finalize_tries_a_slow_migration_only_once(monkeypatch):
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Plato")
        roll_out(hotel, Renamed)
        leader = hotel.nodes[hotel.leader]
        finalized = leader.finalize_upgrade(10)
        while not leader.replica.skips.unconfirmed:
            hotel.advance(0.0001)
        # A slow migration outlasts the pause between two attempts.
        versions, check = leader.components.versions, Waiters.check
        versions._not_before = 0
        # Only a turn on the fast path omits this update.
        monkeypatch.setattr(Waiters, "check", lambda self: (versions.update(), check(self)))
        with pytest.raises(Refused, match="switch did not happen"):
            hotel.run(finalized)
        hotel.advance(3)
        assert len(leader.status()["skipped"]) == 1


@pytest.mark.parametrize("name", ["move", "__move"])
@pytest.mark.parametrize(
    "later",
    [
        "@migration(2)\n    def {}(self) -> None: ...",
        "@migration(3)\n    def {}(self) -> None: ...",
        "@query\n    def {}(self) -> None: ...",
        "@property\n    def {}(self) -> None: ...",
        "{} = None",
    ],
)
def test_a_later_member_of_the_class_cannot_replace_a_migration(name, later):
    names = {"Replicated": Replicated, "migration": migration, "query": query}
    first = f"@migration(2)\n    def {name}(self) -> None: ..."
    exec(f"class Merged(Replicated, version=3):\n    {first}\n    {later.format(name)}", names)
    with pytest.raises(BadConfiguration, match="a name of its own"):
        migrations_of(names["Merged"])


def test_a_class_attribute_that_answers_every_name_is_no_migration():
    class Settings(dict):
        __getattr__ = dict.get

    @define
    class Configured(Hotel):
        _settings = Settings(vat=19)

    assert IStateMachine(Configured()).plan.migrations == {}


@pytest.mark.parametrize("timeout", [0.1, 20], ids=["timeout", "lost leadership"])
def test_finalize_does_not_deny_a_switch_that_may_happen(timeout):
    with Deployment(Hotel, upgrades="manual") as hotel:
        add(hotel, "Ada Lovelace")
        roll_out(hotel, Renamed)
        hotel.cut_off(leader := hotel.leader)
        with pytest.raises(RaftError, match="may or may not"):
            hotel.run(hotel.nodes[leader].finalize_upgrade(timeout))


def test_a_migration_cannot_hide_that_of_an_unrelated_base():
    class Guests(Replicated):
        @migration(2)
        def migrate(self) -> None: ...

    class Rooms(Replicated):
        @migration(2)
        def migrate(self) -> None: ...

    @define
    class Both(Guests, Rooms, version=2): ...

    class Helped(Replicated):
        def migrate(self) -> None: ...

        @migration(2)
        def convert(self) -> None: ...

    @define
    class WithHelper(Helped, Rooms, version=2): ...

    @define
    class Joined(Guests, Rooms, version=2):
        @migration(2)
        def migrate(self) -> None:
            Guests.migrate(self)
            Rooms.migrate(self)

    with pytest.raises(BadConfiguration, match="the migration of Guests hides that of Rooms"):
        IStateMachine(Both())
    with pytest.raises(BadConfiguration, match="the migration of Helped hides that of Rooms"):
        IStateMachine(WithHelper())
    assert IStateMachine(Joined()).plan.migrations == {2: Joined.migrate}


def test_a_migration_whose_body_does_not_run_fails(hotel):
    @define
    class Lazy(Hotel, version=2, retired=["guests", "add"]):
        @migration(2)
        def move_guests(self):
            return (each for each in self.guests)

    roll_out(hotel, Lazy)
    hotel.advance(5)
    assert "must return None" in hotel.nodes[hotel.leader].status()["migration_error"]
    assert len(hotel.read(["everyone"])) == 1


def test_the_remedy_for_a_dispute_keeps_the_chosen_state(tmp_path):
    def stamping(draw):
        @define
        class Stamps(Coordinated):
            numbers: tuple[int, ...] = ()

            @command
            def stamp(self) -> None:
                self.numbers += (draw(),)
                self.start_timer("again", 5, self.stamp)

            @query
            def all(self) -> tuple[int, ...]:
                return self.numbers

        return Stamps

    with Deployment(stamping(itertools.count(1).__next__)) as old:
        old.write(["stamp"])
        old.advance(1)
        assert "disputed" in old.problems()
        chosen = old.nodes[old.follower]
        kept = old.run(chosen.read(["all"], consistency="local"))
        assert kept != old.run(old.nodes[old.leader].read(["all"]))
        old.run(chosen.backup(str(tmp_path / "backup")))
    with Deployment(stamping(lambda: 0)) as new:
        new.run(new.caller.restore(str(tmp_path / "backup")))
        new.advance(20)
        assert new.read(["all"])[:2] == [*kept, 0]
        assert (new.problems(), new.failures()) == ([], {})


@pytest.mark.parametrize("keeps_exception", [True, False])
def test_a_looser_validator_is_another_body(keeps_exception):
    @define
    class Strict(Replicated):
        users: Table[int, StrictUser] = Factory(Table)

        @command
        def join(self) -> None:
            self.users[1] = StrictUser(None)

    @define
    class Loose(Replicated, version=2):
        users: Table[int, LooseUser] = Factory(Table)

        @command
        def join(self) -> None:
            if keeps_exception and self.active_version < 2:
                raise TypeError
            self.users[1] = LooseUser(None)

    with Deployment(Strict, upgrades="manual") as club:
        with pytest.raises(CommandFailed, match="TypeError"):
            club.write(["join"])
        club.run(club.nodes[club.follower].take_snapshot())
        club.install(club.follower, Loose)
        club.advance(2)
        with pytest.raises(CommandFailed, match="TypeError"):
            club.write(["join"])
        club.advance(3)
        assert bool(club.failures()) != keeps_exception


@frozen
class StrictUser:
    email: str = field(validator=validators.instance_of(str))


@frozen
class LooseUser:
    email: str | None = field(validator=validators.optional(validators.instance_of(str)))


def test_a_migration_whose_body_would_never_run_is_refused_under_a_decorator_too():
    def generator(self):
        yield

    async def coroutine(self): ...

    async def asynchronous_generator(self):
        yield

    for body in generator, coroutine, asynchronous_generator:

        @define
        class Lazy(Hotel, version=2):
            @migration(2)
            @functools.wraps(body)
            def move(self):
                self.move.__wrapped__(self)

        with pytest.raises(BadConfiguration, match="`yield` or `async`"):
            Deployment(Lazy, nodes=1)


def test_the_refusal_of_a_migration_names_its_decorator():
    def body(self): ...

    @define
    class Decorated(Hotel, version=2):
        @migration(2)
        @functools.wraps(functools.partial(body))
        def move(self): ...

    with pytest.raises(BadConfiguration, match="A decorator on it must return a function"):
        Deployment(Decorated, nodes=1)


def test_a_blocking_proxy_refuses_an_asynchronous_client():
    class Remote(BlockingProxy, Hotel): ...

    with Deployment(Hotel, nodes=1) as hotel:
        for client in (hotel.async_client(), hotel.client()):
            with pytest.raises(BadConfiguration, match="does not block"):
                Remote(client)


@pytest.mark.parametrize("raises", [True, False])
def test_a_migration_fails_at_its_end_if_another_thread_stores_its_rows(hotel, raises):
    errors = []

    @define
    class Threaded(Renamed):
        @migration(2)
        def split_names(self) -> None:
            with ThreadPoolExecutor(2) as pool:
                stored = pool.submit(self.people.update, {1: Person("Ada", "Lovelace")})
            errors.append(stored.exception())
            if raises:
                raise KeyError

    roll_out(hotel, Threaded)
    error = hotel.nodes[hotel.leader].status()["migration_error"]
    assert "another thread changes people" in error
    assert set(errors) == {None}
    assert (hotel.read(["state"]), hotel.failures()) == ([0, 1, []], {})
