from decimal import Decimal
from unittest.mock import Mock

import pytest
from billing import Billing, Plan
from charger import RemoteBilling, charge_one, pay

from raft.testing import InProcessCluster

DAY = 86_400
pytestmark = pytest.mark.raft_cluster(machine=Billing)


def test_each_month_is_charged_until_the_customer_cancels(raft_cluster: InProcessCluster) -> None:
    billing, c = RemoteBilling(raft_cluster), raft_cluster.blocking_coordination()
    billing.subscribe("ada", Plan(price=Decimal("9.90")))
    raft_cluster.crash(raft_cluster.leader)
    raft_cluster.advance(32 * DAY)
    billing.cancel("ada")
    raft_cluster.advance(32 * DAY)
    while c.queue("charges").counts()["ready"]:
        charge_one(billing, c, pay)
    assert billing.find("ada").payments == [Decimal("9.90")] * 2


def test_a_charge_is_retried_after_an_outage(raft_cluster: InProcessCluster) -> None:
    billing, c = RemoteBilling(raft_cluster), raft_cluster.blocking_coordination()
    billing.subscribe("ada", Plan(price=Decimal("9.90")))
    with pytest.raises(ConnectionError):
        charge_one(billing, c, Mock(side_effect=ConnectionError))
    charge_one(billing, c, pay)
    assert billing.find("ada").payments == [Decimal("9.90")]
