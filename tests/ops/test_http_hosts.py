"""The hosts under which a node answers HTTP."""

from __future__ import annotations

import contextlib
import http.client
import socket

import pytest
from twisted.internet.threads import deferToThread

from raft.config.parsing import parse_config
from raft.errors import BadConfiguration
from raft.node.settings import NodeSettings, check_settings
from raft.tap import settings_of
from raft.transport.host_names import is_among
from tests.node.running import LOOPBACK, Nodes

CONFIG = """
node = {id = "a", cluster = "demo", data_directory = "data"}
[listen]
peers = "127.0.0.1:7001"
clients = "127.0.0.1:8001"
http_hosts = """


@pytest.mark.parametrize(
    ("host", "pattern", "fits"),
    [
        ("10.0.0.1", "::ffff:10.0.0.1", True),
        ("::ffff:a00:1", "10.0.0.1", True),
        ("2001:db8:0::1", "[2001:DB8::1]", True),
        ("fe80::1", "fe80::1%eth0", True),
        ("Raft.example.", "raft.EXAMPLE", True),
        ("a.example", "*.example", True),
        ("anything", "*", True),
        ("example", "*.example", False),
        ("b.a.example", "*.example", False),
        ("10.0.0.1", "*.0.0.1", False),
        ("*", "a.example", False),
        ("*.example", "a.example", False),
        ("raft.example.evil", "raft.example", False),
    ],
)
def test_hosts_are_compared_by_what_they_mean(host: str, pattern: str, fits: bool) -> None:
    assert is_among(host, [pattern]) is fits


@pytest.mark.parametrize(
    "value",
    ['"a.example"', "[1]", '[""]', '["a:9001"]', '["https://a"]', '["a b"]', '["a.*"]', '["é.fr"]'],
)
def test_a_wrong_host_is_named_with_its_key_and_a_remedy(value: str) -> None:
    with pytest.raises(BadConfiguration, match=r"node.toml: listen.http_hosts: .*; write it "):
        parse_config(CONFIG + value, "node.toml")


def test_an_embedded_node_refuses_a_string_in_place_of_the_list() -> None:
    with pytest.raises(BadConfiguration, match="http_hosts: expected a list"):
        check_settings(NodeSettings("a", "data", LOOPBACK, http_hosts="a.example"))


def probe(node, address: str, **headers: str):
    def ask() -> tuple[int, bytes]:
        port = node.ops.port.getHost().port
        with contextlib.closing(http.client.HTTPConnection(address, port, 20)) as connection:
            connection.request("GET", "/health/live", headers=headers)
            with connection.getresponse() as response:
                return response.status, response.read()

    return deferToThread(ask)


@pytest.mark.integration
async def test_the_setting_adds_hosts_and_the_refusal_names_it(tmp_path) -> None:
    hosts = settings_of(parse_config(CONFIG + '["lb.example", "10.0.0.9"]', "a.toml")).http_hosts
    nodes = Nodes(tmp_path)
    node = nodes.start("a", http_endpoint=LOOPBACK, http_hosts=hosts)
    try:
        for host in ("lb.example:443", "10.0.0.9"):
            assert (await probe(node, "127.0.0.1", Host=host))[0] == 200
        status, body = await probe(node, "127.0.0.1", Host="other.example")
        assert status == 421
        assert b"listen.http_hosts" in body
    finally:
        await nodes.stop()


@pytest.mark.integration
async def test_an_ipv4_probe_is_answered_at_a_socket_for_both_versions(tmp_path) -> None:
    try:
        with socket.socket(socket.AF_INET6) as trial:
            trial.bind(("::ffff:127.0.0.2", 0))
    except OSError:
        pytest.skip("this host has no IPv6, or no second loopback address")
    nodes, endpoint = Nodes(tmp_path), r"tcp6:0:interface=\:\:ffff\:127.0.0.2"
    node = nodes.start("a", http_endpoint=endpoint, allow_plaintext=True)
    try:
        assert (await probe(node, "127.0.0.2"))[0] == 200
    finally:
        await nodes.stop()
