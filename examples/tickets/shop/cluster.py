"""The client. Each process connects at its first call, so it may be made before a fork."""

from django.conf import settings
from mailer import RemoteTickets

from raft.blocking import BlockingClient

tickets = RemoteTickets(BlockingClient(settings.RAFT_ENDPOINTS, timeout_seconds=10))
