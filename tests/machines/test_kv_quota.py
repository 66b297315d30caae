"""The quota of the key-value store: set by the log, and a limit to growth alone."""

from __future__ import annotations

from typing import Any

import pytest

from raft.formats.records import Kind, encode_quota, encode_version
from raft.machines import kv
from raft.machines.kv import KeyValueStore
from raft.machines.pages import KEY_OVERHEAD_BYTES
from raft.replica.restoration import Piece
from tests.replica.restoring import ID, Log, end_of, kv_backup

LONG = "x" * 2000


def with_quota(room_bytes: int) -> tuple[Log, KeyValueStore]:
    log = Log(store := KeyValueStore())
    for command in (["set", "k", "text"], ["append", "list", LONG], ["append", "list", 1]):
        log.command(*command)
    log.add(Kind.VERSION, encode_version(2))
    log.add(Kind.QUOTA, encode_quota(store.used_bytes + room_bytes))
    return log, store


def refusal(outcome: tuple[str, Any]) -> str:
    assert (outcome[0], outcome[1]["reason"]) == ("COMMAND_ERROR", "full")
    return str(outcome[1])


@pytest.mark.parametrize("room_bytes", [0, -500])
@pytest.mark.parametrize(
    "command",
    [
        ["set", "new", None],
        ["set", "k", "longer"],
        ["set", "k", [[]] * 40_000],
        ["cas", "k", "text", "longer"],
        ["append", "list", 2],
        ["append", "new", 2],
    ],
    ids=lambda command: str(command)[:30],
)
def test_growth_is_refused_and_changes_nothing(command: list[Any], room_bytes: int) -> None:
    log, store = with_quota(room_bytes)
    before = b"".join(store.snapshot())
    assert "limits.quota_bytes" in refusal(log.command(*command))
    assert b"".join(store.snapshot()) == before
    log.add(Kind.QUOTA, encode_quota(1 << 20))
    assert log.command("append", "list", "after") == ("", 3)
    assert log.get("list") == [LONG, 1, "after"]
    assert log.command(*command)[0] == ""


def test_all_else_goes_on_above_the_quota_and_deletions_make_room() -> None:
    log, store = with_quota(-500)
    assert log.command("set", "k", "same") == ("", None)
    assert log.command("cas", "k", "same", "s") == ("", True)
    assert log.command("cas", "k", "other", LONG) == ("", False)
    assert log.command("delete", "list") == ("", True)
    assert store.used_bytes == KEY_OVERHEAD_BYTES + len(b"k\xa1s")
    assert log.command("set", "new", 1) == ("", None)


def test_the_last_byte_of_the_quota_can_be_used() -> None:
    log, _ = with_quota(KEY_OVERHEAD_BYTES + len("é".encode()) + 1)
    refusal(log.command("set", "é", 200))
    assert log.command("set", "é", 100) == ("", None)


def test_a_snapshot_has_the_quota_and_a_backup_of_version_1_ends_it() -> None:
    log, store = with_quota(7)
    (replica,) = Log(copy := KeyValueStore()).replicas
    replica.restore(*log.replicas[0].snapshot())
    for each in (store, copy):
        assert each.quota_bytes - 7 == each.used_bytes == each.inherited_bytes
    meta, content = kv_backup(k=1)
    log.step(Piece(ID, 0, content))
    log.step(end_of(meta, content))
    log.add(Kind.QUOTA, encode_quota(1))
    assert log.command("set", "new", LONG) == ("", None)
    assert b"kv 1" in next(store.snapshot())


def test_a_list_cannot_pass_its_limit_unless_it_did_in_version_1(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(kv, "LIST_BYTES", 1500)
    log, _ = with_quota(1 << 20)
    assert log.command("append", "list", LONG) == ("", 3)
    assert log.command("append", "new", LONG[:1400]) == ("", 1)
    assert "another key" in refusal(log.command("append", "new", LONG[:100]))
    assert log.command("append", "new", 1) == ("", 2)
