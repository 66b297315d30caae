"""What `raft status` says about an upgrade that is waiting."""

import pytest

from raft.cli.status import _switch_text


@pytest.mark.parametrize("error", [None, "the migration convert() raised KeyError"])
def test_a_rollback_is_not_promised_after_a_failed_migration(error):
    text = _switch_text({"upgrade": "ready", "upgrades": "manual", "migration_error": error})
    assert "raft upgrade finalize" in text
    assert ("you can roll back" in text) is (error is None)
