"""`raft status` without --endpoint, as beside `raft dev`."""

import pytest

from raft.cli import main, status
from raft.cli.all_nodes import Row


@pytest.mark.parametrize(
    ("role", "words", "is_shown"),
    [("leader", [], False), ("follower", [], True), ("leader", ["-e", "127.0.0.1:8003"], True)],
)
def test_a_default_address_of_no_member_is_left_out(role, words, is_shown, monkeypatch, capsys):
    rows = [
        Row("tcp:127.0.0.1:8001", "node1", {"id": "node1", "role": role}),
        Row("tcp:127.0.0.1:8002", "node2", error="connection refused"),
        Row("tcp:127.0.0.1:8003", error="connection refused"),
    ]
    monkeypatch.setattr(status, "gather", lambda _: rows)
    main.run(["status", *words])
    output = capsys.readouterr().out
    assert ":8002" in output
    assert (":8003" in output) == is_shown
