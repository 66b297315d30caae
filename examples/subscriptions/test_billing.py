from decimal import Decimal
from unittest.mock import patch

import pytest
from billing import Billing, Plan
from charger import RemoteBilling, worker

from raft.testing import InProcessCluster

DAY = 86_400
pytestmark = pytest.mark.raft_cluster(machine=Billing)


def test_each_month_is_charged_until_the_customer_cancels(raft_cluster: InProcessCluster) -> None:
    billing = RemoteBilling(raft_cluster)
    billing.subscribe("ada", Plan(price=Decimal("9.90")))
    raft_cluster.crash(raft_cluster.leader)
    raft_cluster.advance(32 * DAY)
    billing.cancel("ada")
    raft_cluster.advance(32 * DAY)
    worker.drain(raft_cluster)
    assert billing.find("ada").payments == [Decimal("9.90")] * 2


def test_a_charge_is_retried_after_an_outage(raft_cluster: InProcessCluster) -> None:
    billing = RemoteBilling(raft_cluster)
    billing.subscribe("ada", Plan(price=Decimal("9.90")))
    with patch("charger.pay", side_effect=ConnectionError), pytest.raises(ConnectionError):
        worker.drain(raft_cluster)
    raft_cluster.advance(10)
    worker.drain(raft_cluster)
    assert billing.find("ada").payments == [Decimal("9.90")]
