"""Comparing the hosts of HTTP requests with the names and addresses of a node."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from typing import Final

_PATTERN: Final = re.compile(r"\*|(\*\.)?[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")


def canonical_host(host: str) -> str:
    """Return the canonical spelling of a host name or IP address.

    A socket that takes IPv4 and IPv6 reports 10.0.0.1 as ::ffff:10.0.0.1.
    """
    return _address(host) or host.lower().removesuffix(".")


def _address(host: str) -> str:
    try:
        found = ipaddress.ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return ""
    return str(getattr(found, "ipv4_mapped", None) or found)


def is_among(host: str, patterns: Iterable[str]) -> bool:
    """Return whether `host` matches a pattern: the host itself, `*`, or `*.` and its domain."""
    host = canonical_host(host)
    matching, domain = {host, "*"}, host.partition(".")[2]
    if domain and not _address(host):
        matching.add(f"*.{domain}")
    return not matching.isdisjoint(map(canonical_host, patterns))


def host_patterns(value: object) -> tuple[str, ...]:
    """Validate a list of patterns for `is_among`; raise ValueError with advice if it is invalid."""
    if not isinstance(value, list | tuple):
        raise ValueError(f'expected a list, got {value!r:.80}; write it as ["raft.example.com"]')
    for each in value:
        if not (
            isinstance(each, str) and (_address(each) or _PATTERN.fullmatch(canonical_host(each)))
        ):
            raise ValueError(
                f"{each!r:.80} is not a host name or IP address; write it in ASCII, without "
                'scheme, port or path, such as "raft.example.com" or "*.example.com"'
            )
    return tuple(value)
