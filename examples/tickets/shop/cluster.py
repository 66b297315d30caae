"""The clients. Each process connects at its first call, so they may be made before a fork."""

from django.conf import settings
from mailer import RemoteTickets

from raft.blocking import BlockingClient, BlockingCoordination

tickets = RemoteTickets(BlockingClient(settings.RAFT_ENDPOINTS, timeout_seconds=10))
coordination = BlockingCoordination(settings.RAFT_ENDPOINTS, timeout_seconds=10)
