from decimal import Decimal

import billing_2
import pytest
from billing import Billing, Plan
from charger import RemoteBilling, charge_one, pay

from raft.objects import BlockingProxy
from raft.testing import InProcessCluster


class NewBilling(BlockingProxy, billing_2.Billing): ...


@pytest.mark.raft_cluster(machine=Billing)
def test_a_discount_outlasts_a_rollback(raft_cluster: InProcessCluster) -> None:
    billing, c = RemoteBilling(raft_cluster), raft_cluster.blocking_coordination()
    billing.subscribe("ada", Plan(price=Decimal(10)))
    raft_cluster.deploy(billing_2.Billing)
    NewBilling(raft_cluster).give_discount("ada", Decimal(2))
    raft_cluster.deploy(Billing)
    charge_one(billing, c, pay)  # the first release rewrites the row
    raft_cluster.deploy(billing_2.Billing)
    raft_cluster.advance(32 * 86_400)
    charge_one(billing, c, pay)
    assert billing.find("ada").payments == [10, 8]
