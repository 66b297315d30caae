"""An instance of every error."""

from __future__ import annotations

from raft import errors

EXAMPLES: dict[type[errors.RaftError], errors.RaftError] = {
    errors.ConfigurationAbandoned: errors.ConfigurationAbandoned("d", "not heard"),
    errors.NotLeader: errors.NotLeader("b", "127.0.0.1:7002"),
    errors.Timeout: errors.Timeout(True),
    errors.CommandError: errors.CommandError("NO_MONEY", "3 left"),
    errors.CommandFailed: errors.CommandFailed("KeyError"),
    errors.CommandTooLarge: errors.CommandTooLarge(9, 8),
    errors.Diverged: errors.Diverged(7, False),
    errors.HistoryGone: errors.HistoryGone(7),
    errors.LogLost: errors.LogLost(7, 5),
    errors.StorageDamaged: errors.StorageDamaged("/x", 7, "restore it"),
}

EVERY_ERROR = [EXAMPLES.get(kind) or kind("a text") for kind in errors.BY_CODE.values()]
