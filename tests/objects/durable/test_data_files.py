"""`raft data` with the files of other tools, and with backups."""

import io
import json
import sys
from pathlib import Path

import pytest

from raft import Keyring
from raft.cli import main as cli
from raft.cli.cluster_options import Cluster
from raft.formats.backup_file import BackupReader, BackupWriter, encode_meta
from raft.testing import InProcessCluster
from tests.node.deployment import roll_out
from tests.objects.durable import test_data
from tests.objects.durable.test_data import PRELUDE, SOURCE
from tests.objects.loading import load

cluster, raft = test_data.cluster, test_data.raft


def save(cluster, name="saved"):
    cluster.run(cluster.client().backup(name))


@pytest.mark.parametrize(
    ("table", "line", "fields", "key", "value"),
    [
        ("seats", '{"name": "a", "price": 1.10}', ["name"], "a", {"name": "a", "price": "1.10"}),
        ("seats", '{"seat": "1", "name": "a"}', ["seat"], "1", {"name": "a", "price": "0"}),
        ("numbers", '{"id": 3.0, "weight": 2.5}', ["id"], 3, 2.5),
        ("log", '{"n": 1, "day": "2030-01-01", "x": ""}', ["day", "n"], ["2030-01-01", 1], ""),
    ],
)
def test_flat_lines_are_imported_by_their_key_fields(raft, table, line, fields, key, value):
    Path("flat").write_text(line, "utf-8-sig")
    assert "--key-field" in raft("import", table, "flat", code=1)
    assert "not the --key-field 'z'" in raft("import", table, "flat", "--key-field=z", code=1)
    raft("import", table, "flat", *(f"--key-field={each}" for each in fields))
    assert raft("scan", table) == json.dumps({"key": key, "value": value})


@pytest.mark.parametrize("value", ["None", "int | None"])
def test_a_line_with_only_its_key_is_a_row_of_none(raft, cluster, value):
    links = f"(Durable):\n    links: Table[tuple[int, int], {value}]"
    roll_out(cluster, load(PRELUDE + SOURCE.replace("(Durable):", links)).Hall)
    Path("flat").write_text('{"tag": 5, "post": 1}')
    raft("import", "links", "flat", "--key-field=post", "--key-field=tag")
    assert json.loads(raft("scan", "links")) == {"key": [1, 5], "value": None}
    Path("flat").write_text('{"id": 5}')
    assert "no field besides" in raft("import", "numbers", "flat", "--key-field=id", code=1)


@pytest.mark.parametrize("number", ["3.5", "3.00000000000000000001", "9007199254740992.0"])
def test_a_number_that_may_not_be_whole_is_no_int(raft, number):
    assert "expected int" in raft("set", "numbers", number, "1", code=1)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_byte_order_mark_changes_no_value(raft, monkeypatch, encoding):
    content = '{"name": "é"}\r\n'.encode(encoding)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(content)))
    raft("set", "seats", "1", "-")
    assert json.loads(raft("get", "seats", "1"))["name"] == "é"


def test_a_backup_answers_as_its_cluster_did(raft, cluster, monkeypatch):
    raft("set", "seats", "12", '{"name": "a", "price": "1.50"}')
    for day in "123":
        raft("set", "log", f'["2030-01-0{day}", 1]', "/wA=")
    source = SOURCE.replace("name: str", "guest: str | date\n    paid: bool = True")
    renamed = '(Durable, renamed={"Booking.guest": "name", "places": "seats"})'
    source = source.replace("seats", "places").replace("(Durable)", renamed)
    roll_out(
        cluster, load(PRELUDE + source.replace("price: Decimal", "price: Decimal | None")).Hall
    )
    raft("set", "takings", "7")
    requests = [
        ["export", "places"],
        ["export", "numbers"],
        ["get", "places", "12"],
        ["get", "takings"],
        ["get", "log", '["2030-01-01", 1]'],
        ["scan", "log", "--prefix", "2030-01-02"],
    ]

    def answers(*more):
        lines = [raft(*each, *more).splitlines() for each in requests]
        tables = {it["name"]: it for it in json.loads(raft("tables", "--json", *more))}
        return tables, [[*map(json.loads, each)] for each in lines]

    expected = answers()
    save(cluster)
    monkeypatch.delattr(Cluster, "connect")
    assert answers("--backup=saved") == expected
    assert "its fields are" in raft("scan", "seats", "--backup=saved", code=1)
    assert "has no row 1" in raft("get", "places", "1", "--backup=saved", code=1)
    assert "is not a key like" in raft("get", "log", "1", "--backup=saved", code=1)


def test_an_encrypted_backup_needs_its_key(raft, cluster):
    assert cli.run(["keys", "new", "keys"]) == 0
    raft("set", "takings", "7")
    save(cluster)
    with BackupReader.open("saved") as reader:
        writer = BackupWriter.open("secret", encode_meta(reader.meta), Keyring.from_file("keys"))
        writer.write(b"".join(reader.chunks()))
        writer.commit()
    assert "encrypted" in raft("get", "takings", "--backup=secret", code=1)
    assert raft("get", "takings", "--backup=secret", "--encryption-keys=keys") == '"7"'


def test_a_damaged_or_foreign_backup_is_refused(raft, cluster):
    save(cluster)
    Path("cut").write_bytes(Path("saved").read_bytes()[:-1])
    assert "use an older one" in raft("tables", "--backup=cut", code=1)
    with InProcessCluster(nodes=1) as other:
        save(other, "other")
    assert "not a backup of a Durable class" in raft("tables", "--backup=other", code=1)
