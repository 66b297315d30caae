"""Recordings: every result survives the file, and no wrong file passes."""

from __future__ import annotations

import errno
import gzip
import stat
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from raft.codec import PLAIN
from raft.replay.recording import Entry, Recording
from raft.security.keys import NO_KEYS, Keyring
from tests.replay.data import encoded, listing, replay, typed, write_directory
from tests.replay.machines import Tally

VALUES = [
    *(None, True, 0, 1.0, -0.0, 1e300, 2**64 - 1, -(2**63), float("nan"), float("inf")),
    *("", "secret", "a\nb\u2028", b"", b"\xff", {"a": [1, None]}, {1: 2}, {"k": b"v"}),
    datetime(2020, 1, 1, tzinfo=UTC),
]
COMMANDS = [*(["echo", value] for value in VALUES), ["add", "a", 1], ["what"], ["divide", 0]]
LOG = encoded(COMMANDS)


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return write_directory(tmp_path / "data", LOG)


@pytest.fixture
def file(tmp_path: Path, data: Path) -> Path:
    assert replay(data, "Tally", "--record", tmp_path / "results.jsonl").code == 0
    return tmp_path / "results.jsonl"


def test_every_value_comes_back_exactly(data: Path, file: Path) -> None:
    items = Recording.read(str(file), NO_KEYS).items()
    outcomes = [each.outcome for each in items if isinstance(each, Entry)]
    assert outcomes[2:-3] == [("", PLAIN.encode(value)) for value in VALUES]
    assert [code for code, _ in outcomes[-2:]] == ["COMMAND_ERROR", "COMMAND_FAILED"]
    assert '"result":"secret"' in file.read_text("utf-8")
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert replay(data, "Tally", "--compare", file).code == 0


def test_no_file_is_replaced_and_none_is_made_in_the_data_directory(data: Path, file: Path) -> None:
    before = listing(file.parent)
    assert "exists already" in replay(data, "Tally", "--record", file).err
    assert "in the data directory" in replay(data, "Tally", "--record", data / "results").err
    assert listing(file.parent) == before


def test_a_full_disk_is_blamed_on_the_recording_and_leaves_no_file(
    data: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(_: int) -> None:
        raise OSError(errno.ENOSPC, "No space")

    monkeypatch.setattr("os.fsync", full)
    ran = replay(data, "Tally", "--record", tmp_path / "new")
    assert (ran.code, list(tmp_path.iterdir())) == (3, [data])
    assert ran.err.startswith(f"raft: {tmp_path / 'new'} cannot be written: No space")


@pytest.mark.parametrize(
    "change",
    [
        lambda content: content.replace(b"\n", b"\r\n"),
        lambda content: b"\xef\xbb\xbf" + content,
        lambda content: content.replace(b"\n", b" \n\n"),
        bytes.rstrip,
    ],
)
def test_line_ends_do_not_matter(data: Path, file: Path, change: Callable[[bytes], bytes]) -> None:
    file.write_bytes(change(file.read_bytes()))
    assert replay(data, "Tally", "--compare", file).code == 0


def without_line(content: bytes, number: int) -> bytes:
    lines = content.splitlines(keepends=True)
    del lines[number]
    return b"".join(lines)


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda _: b"", "does not begin with the header"),
        (lambda _: b'{"client": 1, "op": "get"}\n', "does not begin with the header"),
        (lambda _: b"[" * 60_000, "does not begin with the header"),
        (gzip.compress, "not compressed"),
        (lambda content: content.replace(b'version":1', b'version":2'), "of format 2"),
        (lambda content: content[:-20], "cut off"),
        (lambda content: without_line(content, -1), "cut off after line"),
        (lambda content: without_line(content, 4), "line 5: found index 2, but expected 1"),
        (lambda content: content.replace(b"secret", b"secreT"), "was changed"),
        (lambda content: content.replace(b"secret", b"\xff"), "damaged"),
        (lambda content: content * 2, "was changed"),
    ],
)
def test_a_wrong_file_is_refused_and_is_no_difference(
    data: Path, file: Path, change: Callable[[bytes], bytes], said: str
) -> None:
    file.write_bytes(change(file.read_bytes()))
    ran = replay(data, "Tally", "--compare", file)
    assert (ran.code, ran.out, ran.err.count("\n")) == (3, "", 1)
    assert str(file) in ran.err
    assert said in ran.err


def test_a_recording_of_another_cluster_is_refused(tmp_path: Path, file: Path) -> None:
    """A cluster that is founded again from the same files has the same id."""
    other = write_directory(tmp_path / "other", LOG, cluster_id="other")
    again = write_directory(tmp_path / "again", encoded(COMMANDS, b"another leader!!"))
    for directory, said in ((other, "from cluster cluster"), (again, "its entry 2")):
        ran = replay(directory, "Tally", "--compare", file, "--record", tmp_path / "new")
        assert (ran.code, "of another log" in ran.err, said in ran.err) == (3, True, True)
    assert list(tmp_path.glob("new*")) == []


def test_the_recording_of_an_encrypted_log_is_encrypted(tmp_path: Path, data: Path) -> None:
    keys, file, plain = tmp_path / "data.keys", tmp_path / "encrypted", tmp_path / "plain"
    assert typed("keys", "new", keys).code == 0
    secret = write_directory(tmp_path / "secret", LOG, Tally(), [5], keys=Keyring.from_file(keys))
    with_keys = ("--encryption-keys", keys)
    assert "is encrypted with the key" in replay(secret, "Tally").err
    assert ", encrypted." in replay(secret, "Tally", "--record", file, *with_keys).out
    assert b"secret" not in file.read_bytes()
    assert b"index" not in file.read_bytes().partition(b"\n")[2]
    assert replay(data, "Tally", "--compare", file, *with_keys).code == 0
    assert f"{file} is encrypted with the key" in replay(data, "Tally", "--compare", file).err
    file.write_bytes(without_line(file.read_bytes(), 3))
    assert "line 4: it is damaged" in replay(data, "Tally", "--compare", file, *with_keys).err
    replay(secret, "Tally", "--record", plain, "--plaintext", *with_keys)
    assert replay(data, "Tally", "--compare", plain).code == 0
