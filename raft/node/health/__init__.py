"""Monitoring of a node: its slowness, its memory and disk, its links, and its outages.

This package observes the other components and produces warnings. `raft.node.self_check` reports
what it finds, and `raft.node.succession` acts on it. It never changes the replicated data.
"""
