"""A backup whose recorded types say that a migration has replaced `User.can_write`."""

from dataclasses import dataclass
from pathlib import Path

import pytest

from raft.errors import CommandError
from raft.objects import Durable, Table, command
from raft.testing import InProcessCluster


@dataclass
class User:
    name: str
    role: str = "writer"


class App(Durable, version=2):
    users: Table[int, User]

    @command
    def save(self, user: User) -> None:
        self.users[1] = user


def test_the_field_is_refused_after_a_restore():
    with InProcessCluster(App, nodes=1) as cluster:
        client = cluster.client()
        cluster.run(client.restore(str(Path(__file__).with_name("replaced-1.bin"))))
        with pytest.raises(CommandError, match="no field can_write since a migration"):
            cluster.run(client.write(["save", {"user": {"name": "a", "can_write": False}}]))
