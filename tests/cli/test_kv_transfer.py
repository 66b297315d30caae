"""raft kv import and raft kv export against real nodes."""

from __future__ import annotations

import io
import json
import math
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft.blocking import BlockingClient
from raft.cli import main
from raft.cli.kv_lines import line_of, parsed_line
from raft.codec import PLAIN
from raft.testing.processes import ProcessCluster
from tests.contract.callers import until
from tests.contract.conftest import address  # noqa: F401

LIMIT_BYTES = 1 << 20
QUOTA_BYTES = 4 << 20
GOOD = '{"key": "good", "value": "é"}'

scalars = (
    st.none()
    | st.booleans()
    | st.integers(-(1 << 63), (1 << 64) - 1)
    | st.floats(allow_nan=False)
    | st.sampled_from(["$bytes", "$map", "$float", "$time", math.nan])
    | st.text()
    | st.binary()
    | st.datetimes(timezones=st.just(UTC))
)
values = st.recursive(
    scalars,
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(scalars | st.tuples(scalars), inner, max_size=2)
    ),
)


@given(st.text() | st.binary(), values)
def test_a_line_gives_back_its_key_and_value(key: str | bytes, value: Any) -> None:
    (line,) = line_of(key, value).decode().splitlines()
    assert PLAIN.encode_result(parsed_line(line)[:2]) == PLAIN.encode_result((key, value))


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    settings = {"command_bytes": LIMIT_BYTES, "quota_bytes": QUOTA_BYTES}
    cluster = ProcessCluster(tmp_path_factory.mktemp("kv"), 1, settings=settings)
    try:
        cluster.start_processes()
        yield cluster.addresses[0]
    finally:
        cluster.destroy()


def everything(client: BlockingClient) -> list[Any]:
    pairs: list[Any] = []
    for prefix in ("", b""):
        after: list[Any] = []
        while page := client.read(["scan", prefix, 10_000, *after]):
            pairs += page
            after = page[-1][:1]
    return pairs


def clear(client: BlockingClient) -> None:
    assert all(list(client.write_many(["delete", key] for key, _ in everything(client))))


@pytest.fixture
def client(node: str) -> Iterator[BlockingClient]:
    with BlockingClient(node, timeout_seconds=60) as client:
        clear(client)
        yield client


@pytest.fixture
def kv(node: str, capsys: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    def run(*words: object, given: bytes = b"", at: str = node) -> tuple[int, str]:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(io.BytesIO(given))))
        code = main.run(["kv", *map(str, words), "--endpoint", at, "--timeout", "60"])
        return code, "".join(capsys.readouterr())

    return run


@pytest.mark.integration
def test_an_export_is_imported_as_it_was(client: BlockingClient, kv: Any, tmp_path: Path) -> None:
    deep: Any = 1
    for _ in range(PLAIN.depth_limit - 1):
        deep = [deep]
    odd = {(1, b"\0"): -math.inf, "$bytes": datetime(2026, 1, 2, tzinfo=UTC), None: [1.0, True]}
    commands = [
        *(["set", f"key {at}", at] for at in range(1100)),
        *(["set", key, odd] for key in ("", b"", "a\n\u2028", b"\xff", b"key 1")),
        ["set", "none", None],
        ["append", "deeper than a command", deep],
        *[["append", "larger than a command", bytes(LIMIT_BYTES // 3)]] * 5,
    ]
    assert set(client.write_many(commands)) == {None, 1, 2, 3, 4, 5}
    before, file = PLAIN.encode_result(everything(client)), tmp_path / "keys.jsonl"
    assert kv("export", file) == (0, f"Exported 1,108 keys to {file}.\n")
    assert kv("export") == (0, file.read_text("utf-8"))
    assert kv("export", "--prefix", "key 109")[1].count("\n") == 11
    assert "exists already" in kv("export", file)[1]
    clear(client)
    assert json.loads(kv("import", file, "--json")[1]) == {
        "file": str(file),
        "keys": 1108,
        "skipped": 0,
    }
    assert PLAIN.encode_result(everything(client)) == before
    assert [each.name for each in tmp_path.iterdir()] == ["keys.jsonl"]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("line", "said"),
    [
        ('{"key": "a", "value": ', "invalid JSON"),
        ('["a", 1]', "not a JSON object"),
        ('{"key": "a", "val": 1}', "'key', 'val'"),
        ('{"key": 5, "value": 1}', "the key 5"),
        ('{"key": "a", "key": "b", "value": 1}', "twice"),
        ('{"key": "a", "value": NaN}', "NaN"),
        ('{"key": "a", "value": [1, 99999999999999999999]}', "cannot be encoded"),
        ('{"key": "a", "value": "\\ud800"}', "cannot be encoded"),
        ('{"key": "\udce9", "value": 1}', "not UTF-8"),
        ('{"key": {"$bytes": "0g"}, "value": 1}', "hexadecimal"),
        ('{"key": "a", "value": {"$map": [[1, 1], [1, 2]]}}', "distinct"),
        ('{"key": "a", "value": {"$time": "2026-01-01"}}', "offset"),
        pytest.param(f'{{"key": "a", "value": "{"v" * LIMIT_BYTES}"}}', "too large", id="large"),
        pytest.param(f'{{"key": "a", "value": {"[" * 40}{"]" * 40}}}', "deeper", id="deep"),
        pytest.param("[" * 100_000, "deeply", id="deepest"),
    ],
)
def test_a_bad_line_is_named_before_anything_is_written(
    client: BlockingClient, kv: Any, line: str, said: str
) -> None:
    code, text = kv("import", "-", given=f"{GOOD}\n\n{line}\n".encode(errors="surrogateescape"))
    assert (code, client.read(["count"])) == (1, 0)
    assert text.startswith("raft: standard input, line 3: ")
    assert said in text


@pytest.mark.integration
def test_a_full_store_stops_an_import_at_a_named_line(client: BlockingClient, kv: Any) -> None:
    assert until(lambda: client.status()["quota_bytes"] == QUOTA_BYTES)
    lines = b"".join(line_of(f"{at:02}", "v" * (QUOTA_BYTES // 10)) for at in range(1, 15))
    code, text = kv("import", "-", given=lines)
    assert (code, client.read(["count"])) == (1, 9)
    assert "line 10: " in text
    assert "The lines before 10 were imported" in text


@pytest.mark.integration
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_of_windows_are_read(client: BlockingClient, kv: Any, encoding: str) -> None:
    assert kv("import", "-", given=f"{GOOD}\r\n \r\n".encode(encoding))[0] == 0
    assert everything(client) == [["good", "é"]]


@pytest.mark.integration
def test_the_coordination_machine_has_its_own_limits(kv: Any, address: str) -> None:  # noqa: F811
    with BlockingClient(address) as client:
        large = "v" * client.read(["usage"])["limits"]["value_bytes"]
    for key, value in [("", 1), (b"a", 1), ("a", large)]:
        code, text = kv("import", "-", given=f"{GOOD}\n".encode() + line_of(key, value), at=address)
        assert (code, "line 2" in text) == (1, True)
    assert kv("export", "--prefix", "good", at=address) == (0, "")
    assert kv("import", "-", given=GOOD.encode(), at=address)[0] == 0
    assert kv("export", "--prefix", "good", at=address) == (0, f"{GOOD}\n")


def test_a_prefix_is_not_taken_for_a_file(node: str, tmp_path: Path, capsys: Any) -> None:
    assert main.run(["kv", "export", f"{tmp_path}/config/", "-e", node]) == 2
    assert "--prefix" in capsys.readouterr().err
    assert not (tmp_path / "config").exists()


@pytest.mark.integration
def test_an_import_keeps_the_ttl_and_skips_the_keys_of_leases(
    address: str,  # noqa: F811
    node: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    file, at = str(tmp_path / "keys"), ["-e", address, "-t", "30"]
    with BlockingClient([address], timeout_seconds=30) as client:
        lease = client.write(["lease", 600])
        for key, options in ("e/a", {}), ("e/b", {"ttl": 600}), ("e/c", {"lease": lease}):
            client.write(["set", key, 1, options])
        assert main.run(["kv", "export", file, "--prefix", "e/", *at]) == 0
        client.write(["commit", [], [["delete", f"e/{each}"] for each in "abc"]])
        assert main.run(["kv", "import", file, *at]) == 0
        found: Any = client.read(["scan", "e/", 5, None, True])
    assert [(row[0], row[3] and 500 < row[3] <= 600) for row in found] == [
        ("e/a", None),
        ("e/b", True),
    ]
    assert "Skipped 1 key of leases" in capsys.readouterr().out
    assert main.run(["kv", "import", file, "-e", node, "-t", "30"]) == 1
    assert "has no ttl" in capsys.readouterr().err
