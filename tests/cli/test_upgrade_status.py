"""What `raft status` says about an upgrade that is waiting."""

import pytest

from raft.cli.all_nodes import Row
from raft.cli.status import _pending_switch_text, _switch_text


@pytest.mark.parametrize("error", [None, "the migration convert() raised KeyError"])
def test_a_rollback_is_not_promised_after_a_failed_migration(error):
    text = _switch_text({"upgrade": "ready", "upgrades": "manual", "migration_error": error})
    assert "raft upgrade finalize" in text
    assert ("you can roll back" in text) is (error is None)


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("upgrade", ["ready", ""])
def test_a_node_that_has_not_applied_the_switch_offers_no_rollback(upgrade, role):
    behind = {"role": "follower", "upgrade": "ready", "upgrades": "manual", "last_applied": 5}
    ahead = behind | {"role": role, "upgrade": upgrade, "last_applied": 9}
    text = _pending_switch_text([Row("a", "a", behind), Row("b", "b", ahead)])
    assert ("you can roll back" in text) is (upgrade == "ready")


@pytest.mark.parametrize("reason", [{"machine_held": True}, {"checkpoint_index": 12}])
def test_no_rollback_is_offered_while_all_nodes_have_their_log_still_to_apply(reason):
    status = {"role": "leader", "upgrade": "ready", "upgrades": "manual", "last_applied": 8}
    assert _pending_switch_text([Row("a", "a", status | reason)]) == ""


def test_the_switch_of_a_durable_class_promises_no_migration():
    status = {"upgrade": "ready", "upgrades": "manual", "unusable_fields": []}
    assert "makes the switch, with any migration that is due" in _switch_text(status)
