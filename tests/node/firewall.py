"""Blocking connections in a simulated cluster."""

from __future__ import annotations

from raft.testing.cluster.hosts import SimulatedHost


def block_dials(monkeypatch, is_blocked):
    """Let a firewall refuse the dials for which `is_blocked(host, port)` is true."""
    connect = SimulatedHost.connectTCP

    def filtered(host, name, port, *rest, **more):
        connect(host, name, 1 if is_blocked(host, port) else port, *rest, **more)

    monkeypatch.setattr(SimulatedHost, "connectTCP", filtered)
