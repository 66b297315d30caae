"""A handshake policy and events for a `PeerNetwork` without a node."""

from __future__ import annotations

from types import SimpleNamespace

from raft.transport.peer.interfaces import IPeerEvents


def policy(**methods):
    """Accept everybody, unless `methods` say otherwise."""
    usual = {
        "describe": lambda identity: identity,
        "rejection": lambda _: None,
        "excluded_index": lambda _: 0,
        "is_outlived": lambda _: False,
        "is_member": lambda _: True,
    }
    return SimpleNamespace(**usual | methods)


def events(receive, **methods):
    """Pass messages to `receive`, and ignore all that `methods` do not take."""
    ignored = dict.fromkeys(IPeerEvents.names(), lambda *_: None)
    return SimpleNamespace(**ignored | {"receive": receive, "receive_alone": receive} | methods)
