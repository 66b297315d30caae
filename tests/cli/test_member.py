"""`raft member` and `raft join`: what they refuse, and what they ask for."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from itertools import chain, repeat
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raft.cli import main, member
from raft.cli.cluster_options import Cluster
from raft.errors import (
    ConfigurationAbandoned,
    ConfigurationInProgress,
    NotFound,
    OutcomeUnknown,
    Timeout,
)

ADDRESSES = ("tcp:127.0.0.1:7004", "tcp:127.0.0.1:8004")
NEWCOMER = {"id": "d", "peer_address": ADDRESSES[0], "client_address": ADDRESSES[1]}
FILE = """
[node]
id = "d"
cluster = "demo"
data_directory = "d-data"
[listen]
peers = "tcp:7004:interface=127.0.0.1"
clients = "tcp:8004:interface=127.0.0.1"
"""
MEMBERS = """
[[members]]
id = "d"
peers = "tcp:127.0.0.1:7004"
clients = "tcp:127.0.0.1:8004"
"""


class Asked:
    """Stands in for a client: keeps what it is asked, and fails as it is told."""

    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.endpoints: tuple[str, ...] = ()
        self.allow_plaintext = False
        self.error: Exception | None = None
        self.answers: dict[str, Any] = {}

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        async def call(*arguments: Any, **named: Any) -> Any:
            self.calls.append((name, *arguments, *named.values()))
            if self.error is not None:
                raise self.error
            return self.answers.get(name)

        return call

    def run(self, cluster: Cluster, work: Any) -> int:
        self.endpoints = cluster.endpoints
        self.allow_plaintext = cluster.allow_plaintext
        try:
            work(self).send(None)
        except StopIteration as stopped:
            return int(stopped.value)
        raise AssertionError("it waits")


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> Asked:
    made = Asked()
    monkeypatch.setattr(member, "run", made.run)
    monkeypatch.setattr(member, "_await_connection", lambda *_: None)
    monkeypatch.setattr(member, "_check_move", lambda *_: None)
    return made


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(Cluster, "verified", lambda self: self)
    path = tmp_path / "d.toml"
    path.write_text(FILE)
    path.chmod(0o644)
    return path


@pytest.mark.parametrize(
    ("arguments", "call"),
    [
        (("add", "d", *ADDRESSES), ("add", NEWCOMER, 60.0)),
        (("add-learner", "d", *ADDRESSES, "--wait", "5"), ("add_learner", NEWCOMER, 5.0)),
        (("promote", "d"), ("promote", "d", 60.0)),
        (("remove", "d"), ("remove", "d", 60.0)),
        (("remove", "d", "-t", "3"), ("remove", "d", 3.0)),
        (("remove", "d", "-t", "3", "--wait", "9"), ("remove", "d", 9.0)),
        (("replace", "a", "d", *ADDRESSES), ("replace", "a", NEWCOMER, 60.0)),
    ],
)
def test_each_subcommand_is_one_call(
    asked: Asked, capsys: pytest.CaptureFixture[str], arguments: tuple[str, ...], call: Any
) -> None:
    assert main.run(("member", *arguments)) == 0
    assert asked.calls == [call]
    assert capsys.readouterr().out.startswith("d ")


def test_nobody_is_told_to_dial_all_addresses_of_a_machine(
    asked: Asked, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(("member", "add", "d", "0.0.0.0:7004", "127.0.0.1:8004")) == 1
    assert "others cannot connect to it" in capsys.readouterr().err
    assert not asked.calls


def test_move_keeps_what_a_member_is(asked: Asked, capsys: pytest.CaptureFixture[str]) -> None:
    """A learner that moves stays one; who moves another configuration moves nothing."""
    members = [{"id": "a", "voter": True}, {"id": "d", "voter": False}]
    asked.answers["leader_status"] = {"members": members, "configuration_index": 7}
    assert main.run(("member", "move", "d", *ADDRESSES)) == 0
    assert asked.calls[-1] == ("set_configuration", [{**NEWCOMER, "voter": False}], 60.0, 7)
    assert capsys.readouterr().out.startswith("d now has the peer address")
    asked.calls.clear()
    assert main.run(("member", "move", "x", *ADDRESSES)) == 1
    assert "members are a, d" in capsys.readouterr().err
    assert "set_configuration" not in [call[0] for call in asked.calls]


def test_demote_takes_only_the_vote(asked: Asked, capsys: pytest.CaptureFixture[str]) -> None:
    members = [{"id": "a", "voter": True}, {"id": "d", "voter": True}]
    asked.answers["leader_status"] = {"members": members, "configuration_index": 7}
    assert main.run(("member", "demote", "d")) == 0
    assert asked.calls[-1] == ("set_configuration", [{"id": "d", "voter": False}], 60.0, 7)
    assert capsys.readouterr().out == "d is a learner of the cluster.\n"
    asked.calls.clear()
    assert main.run(("member", "demote", "x")) == 1
    assert "members are a, d" in capsys.readouterr().err
    assert "set_configuration" not in [call[0] for call in asked.calls]


@pytest.mark.parametrize(
    ("options", "call"),
    [
        ((), ("add", NEWCOMER, 60.0)),
        (("--learner",), ("add_learner", NEWCOMER, 60.0)),
        (("--replace", "a"), ("replace", "a", NEWCOMER, 60.0)),
    ],
)
def test_join_takes_id_and_addresses_from_the_file(
    asked: Asked,
    file: Path,
    capsys: pytest.CaptureFixture[str],
    options: tuple[str, ...],
    call: Any,
) -> None:
    to = ("--to", "127.0.0.1:8001", "--to", "127.0.0.1:8002")
    assert main.run(("join", "--config", str(file), *to, *options)) == 0
    assert asked.calls == [call]
    assert asked.endpoints == ("127.0.0.1:8001", "127.0.0.1:8002")
    assert not asked.allow_plaintext
    role = "a learner" if "--learner" in options else "a voter"
    assert capsys.readouterr().out == f"d is {role} of the cluster.\n"


def test_join_does_not_import_the_state_machine(asked: Asked, file: Path) -> None:
    text = re.sub(r"(?m)^machine *=.*\n", "", file.read_text())
    file.write_text(text.replace("[node]\n", '[node]\nmachine = "not_installed:App"\n'))
    assert "not_installed" in file.read_text()
    assert main.run(("join", "--config", str(file), "--to", "127.0.0.1:8001")) == 0
    assert len(asked.calls) == 1


def test_join_waits_as_long_as_it_is_told_and_trusts_the_network_that_its_node_does(
    asked: Asked, file: Path
) -> None:
    allowed = FILE.replace(":interface=127.0.0.1", "") + "allow_plaintext = true\n"
    advertised = f'[advertise]\npeers = "{ADDRESSES[0]}"\nclients = "{ADDRESSES[1]}"\n'
    file.write_text(allowed + advertised)
    assert main.run(("join", "--config", str(file), "--to", "10.0.0.1:8001", "--wait", "5")) == 0
    assert asked.calls == [("add", NEWCOMER, 5.0)]
    assert asked.allow_plaintext


def test_the_list_is_the_leader_s(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """It tells who leads, and whom the leader reaches; a follower may know neither."""
    rows = [
        {
            "id": id,
            "role": role,
            "connected": id != "d",
            "peer_address": f"tcp:[::1]:{port}",
            "client_address": "",
        }
        for id, role, port in (("b", "voter", 1), ("c", "voter", 2), ("d", "learner", 3))
    ]
    status = {"leader": "b", "members": rows, "configuration_index": 7, "joint": False}
    monkeypatch.setattr("raft.blocking.BlockingClient.leader_status", lambda _: status)
    assert main.run(("member", "list")) == 0
    printed = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert printed == [
        ["member", "role", "connected", "peers", "clients"],
        ["b", "voter,", "leader", "yes", "tcp:[::1]:1"],
        ["c", "voter", "yes", "tcp:[::1]:2"],
        ["d", "learner", "no", "tcp:[::1]:3"],
    ]


def test_join_refuses_a_file_that_founds_a_cluster(
    asked: Asked, file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file.write_text(FILE + MEMBERS)
    assert main.run(("join", "--config", str(file), "--to", "127.0.0.1:8001")) == 1
    assert "[[members]]" in capsys.readouterr().err
    assert main.run(("join", "-c", str(file), "--to", "x", "--learner", "--replace", "a")) == 2
    assert asked.calls == []


def test_what_went_wrong_is_one_line(asked: Asked, capsys: pytest.CaptureFixture[str]) -> None:
    asked.error = ConfigurationAbandoned("d", "it was not heard")
    assert main.run(("member", "promote", "d")) == 1
    assert "because of d: it was not heard" in capsys.readouterr().err
    asked.error = Timeout(True)
    assert main.run(("member", "promote", "d")) == 1
    assert "The change may still be in progress" in capsys.readouterr().err
    asked.error = Timeout(False)
    assert main.run(("member", "promote", "d")) == 1
    assert "under way" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("row", "said"),
    [
        ({"connected": True}, "d is a voter"),
        ({"connected": True, "voter": False}, "d is a learner"),
        ({"refusal": "refused: it was wiped"}, "(refused: it was wiped). If it has lost its data"),
        ({"peer_address": ADDRESSES[0]}, "(no answer at tcp:127.0.0.1:7004)"),
    ],
)
def test_join_succeeds_only_if_the_leader_reaches_the_node(row, said, file, monkeypatch, capsys):
    leader = SimpleNamespace(leader_status=lambda: {"members": [{"id": "d", **row}]})
    monkeypatch.setattr(member, "run", Asked().run)
    monkeypatch.setattr(member, "CONNECT_SECONDS", 0)
    monkeypatch.setattr(Cluster, "connect", lambda _: nullcontext(leader))
    code = main.run(["join", "--config", str(file), "--to", "127.0.0.1:8001"])
    assert code == ("connected" not in row)
    assert said in "".join(capsys.readouterr())


@pytest.mark.parametrize("is_voter", [True, False])
def test_join_names_a_voter_that_is_down(is_voter, file, monkeypatch, capsys):
    rows = [
        {"id": "a", "voter": True, "connected": True, "state": "leader"},
        {"id": "b", "voter": True, "connected": False, "state": "unreachable"},
        {"id": "c", "voter": False, "connected": False, "state": "unreachable"},
        {"id": "d", "voter": is_voter, "connected": True, "state": "follower"},
    ]
    leader = SimpleNamespace(leader_status=lambda: {"members": rows})
    monkeypatch.setattr(member, "run", Asked().run)
    monkeypatch.setattr(Cluster, "connect", lambda _: nullcontext(leader))
    assert main.run(["join", "--config", str(file), "--to", "127.0.0.1:8001"]) == 0
    named = re.findall(r"raft member remove (\w+)", capsys.readouterr().err)
    assert named == ["b"] * is_voter


@pytest.mark.parametrize(
    ("roles", "words", "code", "said"),
    [
        (["joining", None, "joining", "voter"], [], 0, "d is a voter"),
        (["joining", "learner"], [], 1, "the leader has cancelled the change"),
        (["joining", "voter"], ["--wait", "60"], 1, "d is still catching up, and will join"),
    ],
)
def test_join_waits_while_the_node_catches_up(roles, words, code, said, file, monkeypatch, capsys):
    def status_of(role):
        if role is None:
            raise Timeout(False)
        row = {"id": "d", "role": role, "connected": True, "voter": role == "voter"}
        indexes = {"commit_index": 5, "configuration_index": 5}
        return {"id": "a", "members": [row], "target": ["d"] * (role == "joining"), **indexes}

    async def add(*_):
        raise Timeout(True)

    client, following = Asked(), chain(roles, repeat(roles[-1]))
    client.add, client.answers["leader_status"] = add, status_of("joining")
    leader = SimpleNamespace(leader_status=lambda: status_of(next(following)))
    monkeypatch.setattr(member, "run", client.run)
    monkeypatch.setattr(member, "POLL_SECONDS", 0)
    monkeypatch.setattr(Cluster, "connect", lambda _: nullcontext(leader))
    assert main.run(["join", "--config", str(file), "--to", "127.0.0.1:8001", *words]) == code
    assert said in "".join(capsys.readouterr())


@pytest.mark.parametrize(("is_member", "code"), [(True, 0), (False, 1)])
def test_a_replacement_can_be_repeated(
    asked: Asked, file: Path, is_member: bool, code: int
) -> None:
    async def replace(*_: object) -> None:
        raise NotFound("no member is called 'a'")

    vars(asked)["replace"] = replace
    row = NEWCOMER | {"role": "voter", "connected": True}
    asked.answers["leader_status"] = {"members": [row] * is_member, "problems": []}
    assert main.run(("join", "-c", str(file), "--to", "x", "--replace", "a")) == code


@pytest.mark.parametrize(
    ("errors", "words", "target", "code"),
    [
        ([OutcomeUnknown()], [], [], 0),
        ([OutcomeUnknown(), ConfigurationInProgress()], [], ["a", "d"], 0),
        ([ConfigurationInProgress()], ["--wait", "9"], ["a", "d"], 0),
        ([ConfigurationInProgress()], ["--replace", "a"], ["d"], 0),
        ([ConfigurationInProgress()], ["--replace", "a"], ["a", "d"], 1),
        ([ConfigurationInProgress()], ["--learner"], ["a", "d"], 1),
    ],
)
def test_join_outlasts_its_leader_and_waits_only_for_the_same_change(
    errors, words, target, code, asked, file, monkeypatch
):
    async def change(*_):
        if left:
            raise left.pop(0)

    left, row = list(errors), {"id": "d", "role": "joining", "connected": True}
    row["client_address"] = "127.0.0.1:8004"
    vars(asked).update(add=change, add_learner=change, replace=change)
    asked.answers["leader_status"] = {"members": [row], "target": target}
    ended = {"members": [row | {"role": "voter"}], "target": []}
    ended |= {"commit_index": 5, "configuration_index": 5}
    leader = SimpleNamespace(leader_status=lambda: ended)
    monkeypatch.setattr(member, "POLL_SECONDS", 0)
    polled = []
    monkeypatch.setattr(Cluster, "connect", lambda it: polled.append(it) or nullcontext(leader))
    assert main.run(["join", "-c", str(file), "--to", "127.0.0.1:8001", *words]) == code
    if isinstance(errors[-1], ConfigurationInProgress) and not code:
        assert polled[0].endpoints == ("127.0.0.1:8001", "127.0.0.1:8004")
