"""Calls of a blocking client over TLS."""

from __future__ import annotations

import ipaddress

from cryptography import x509
from twisted.internet.threads import deferToThread

from raft.blocking import BlockingClient
from tests.security.secured import SECONDS

LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))

LONG_TIMEOUTS = {"timeout_seconds": SECONDS, "connect_timeout_seconds": SECONDS}


def call(address, method, *arguments, **options):
    def work():
        with BlockingClient(address, **LONG_TIMEOUTS, **options) as client:
            return getattr(client, method)(*arguments)

    return deferToThread(work)


async def id_at(address, **options):
    """Dial once, so that a refusal comes at once and as it is."""
    return (await call(address, "status", address, **options))["id"]
