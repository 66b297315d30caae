"""A release of pydantic that txraft cannot use is refused with the remedy."""

import pytest
from pydantic import BaseModel
from pydantic.fields import FieldInfo

from raft.errors import BadConfiguration
from raft.objects import Durable, Table
from raft.testing import InProcessCluster


class Row(BaseModel):
    name: str


def test_a_model_of_pydantic_2_9_names_the_release_to_install(monkeypatch):
    def start():
        class App(Durable):
            rows: Table[int, Row]

        with InProcessCluster(machine=App, nodes=1):
            pass

    # pydantic 2.10 has added this property.
    monkeypatch.delattr(FieldInfo, "default_factory_takes_validated_data")
    with pytest.raises(BadConfiguration, match=r"install pydantic 2\.11 or later"):
        start()
