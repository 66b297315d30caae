"""A node that nobody can reach at its own name says so."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.logger import globalLogPublisher

from raft.config.own_names import check_own_names
from raft.config.parsing import parse_config

FILE = """
[node]
id = "n1"
cluster = "shop"
data_directory = "n1-data"
[listen]
peers = "{listen}"
clients = "tcp:8001:interface=127.0.0.1"
allow_plaintext = true
[advertise]
peers = "node1.example:7001"
clients = "127.0.0.1:8001"
"""
V4, V6 = IPv4Address("TCP", "10.0.0.1", 0), IPv6Address("TCP", "fd99::1", 0)


@pytest.mark.parametrize(
    ("listen", "addresses", "is_told"),
    [
        ("tcp:7001", [V6], True),
        ("tcp:7001", [V6, V4], False),
        ("tcp:7001", [], False),
        ("tcp6:7001", [V6], False),
    ],
)
def test_a_name_for_ipv6_alone_needs_an_endpoint_for_it(
    listen: str, addresses: list[Any], is_told: bool
) -> None:
    def resolve(receiver: Any, name: str) -> None:
        assert name == "node1.example"
        for address in addresses:
            receiver.addressResolved(address)
        receiver.resolutionComplete()

    told: list[str] = []
    observer = lambda event: told.append(str(event.get("warning", "")))  # noqa: E731
    globalLogPublisher.addObserver(observer)
    try:
        resolver = SimpleNamespace(resolveHostName=resolve)
        config = parse_config(FILE.format(listen=listen), "node.toml")
        check_own_names(config, SimpleNamespace(nameResolver=resolver))
    finally:
        globalLogPublisher.removeObserver(observer)
    assert any('write peers = "tcp6:7001"' in line for line in told) == is_told
