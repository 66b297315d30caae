"""What the command line makes of values that are meant for programs."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from raft.cli import main
from raft.cli.cluster_options import Cluster
from raft.errors import CommandError
from raft.objects import Durable, Index, Table, command
from raft.objects.cli.timers import _time_left
from raft.testing import InProcessCluster


class Users(Durable):
    emails: Table[int, str]
    by_email = Index[str, int, str]("emails", lambda _, email: email, unique=True)

    @command
    def add_twins(self) -> None:
        self.emails[1] = self.emails[2] = "ada@example.org"


def test_a_duplicate_is_shown_as_a_sentence(monkeypatch, capsys):
    with InProcessCluster(machine=Users, nodes=1) as cluster, pytest.raises(CommandError) as caught:
        cluster.run(cluster.client().write(["add_twins"]))
    monkeypatch.setattr(Cluster, "connect", Mock(side_effect=caught.value))
    assert main.run(["write", '["add_twins"]']) == 1
    assert capsys.readouterr().err.endswith(
        "Duplicate: two rows would have the same value in the unique index by_email)\n"
    )


class Pets(Durable):
    owners: Table[str, None]
    pets: Table[int, str]
    by_owner = Index[str, int, str]("pets", lambda _, owner: owner, references="owners")

    @command
    def add_stray(self) -> None:
        self.pets[1] = "Zoë"


def test_a_broken_reference_is_shown_as_a_sentence():
    with InProcessCluster(machine=Pets, nodes=1) as cluster, pytest.raises(CommandError) as caught:
        cluster.run(cluster.client().write(["add_stray"]))
    assert main._error_text(caught.value).endswith(
        'BrokenReference: the row 1 would refer to the missing key "Zoë", in the index by_owner)'
    )


@pytest.mark.parametrize("reason", ["$duplicate", "$reference"])
@pytest.mark.parametrize("detail", ["", "taken", "7", "{}"])
def test_another_machines_refusal_with_that_reason_is_shown_as_it_is(reason, detail):
    error = CommandError(reason, detail)
    assert main._error_text(error) == str(error)


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (None, "paused"),
        (0, "0 s"),
        (59.9, "59.9 s"),
        (60, "1 min"),
        (3_720, "1 h 2 min"),
        (86_460, "1 d"),
        (2_470_200.5, "28 d 14 h"),
    ],
)
def test_the_time_until_a_timer_has_its_largest_units(seconds, text):
    assert _time_left(seconds) == text
