from decimal import Decimal

import billing_2
import pytest
from billing import Billing, Plan
from charger import RemoteBilling, worker

from raft.objects import BlockingProxy
from raft.testing import InProcessCluster


class NewBilling(BlockingProxy, billing_2.Billing): ...


@pytest.mark.raft_cluster(machine=Billing)
def test_a_discount_outlasts_a_rollback(raft_cluster: InProcessCluster) -> None:
    billing = RemoteBilling(raft_cluster)
    billing.subscribe("ada", Plan(price=Decimal(10)))
    raft_cluster.deploy(billing_2.Billing)
    NewBilling(raft_cluster).give_discount("ada", Decimal(2))
    raft_cluster.deploy(Billing)
    worker.drain(raft_cluster)  # the first release rewrites the row
    raft_cluster.deploy(billing_2.Billing)
    raft_cluster.advance(32 * 86_400)
    worker.drain(raft_cluster)
    assert billing.find("ada").payments == [10, 8]
