"""A test of the Django views: `pytest examples/tickets`."""

import os

import django
import pytest
from django.test import Client
from mailer import RemoteTickets
from tickets import Tickets

from raft.testing import InProcessCluster

os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
django.setup()


@pytest.mark.raft_cluster(machine=Tickets)
def test_a_seat_is_sold_once(
    raft_cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shop.views.tickets", RemoteTickets(raft_cluster))
    browser, form = Client(headers={"host": "localhost"}), {"email": "ada@example.com"}
    assert [browser.post("/seats/A1", form).status_code for _ in range(2)] == [200, 409]
