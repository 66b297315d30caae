"""A client takes its addresses as a list, or in one string as `RAFT_ENDPOINTS` has them."""

from __future__ import annotations

import pytest

from raft.aio import AsyncClient
from raft.blocking import BlockingClient
from raft.client.checks import checked_addresses
from raft.errors import BadConfiguration


@pytest.mark.parametrize(
    ("given", "listed"),
    [
        ("127.0.0.1:1,127.0.0.1:2", ["127.0.0.1:1", "127.0.0.1:2"]),
        (" a:1, tcp:b:2 [::1]:3,\n", ["a:1", "tcp:b:2", "[::1]:3"]),
        (["a:1,b:2", "c:3"], ["a:1", "b:2", "c:3"]),
        ("unix:/run/a,unix:/run/b,c:3", ["unix:/run/a", "unix:/run/b", "c:3"]),
        ("unix:/my files/a,b", ["unix:/my files/a,b"]),
        ("unix:path=/my files/a:timeout=3", ["unix:path=/my files/a:timeout=3"]),
    ],
)
def test_a_string_is_split_between_addresses_but_not_within_a_path(given, listed):
    assert checked_addresses(given, True) == listed


@pytest.mark.parametrize("kind", [AsyncClient, BlockingClient])
def test_an_error_names_the_one_address_that_causes_it(kind):
    with pytest.raises(BadConfiguration, match=r"^'192\.0\.2\.1:2' can be reached"):
        kind("127.0.0.1:1,192.0.2.1:2")
