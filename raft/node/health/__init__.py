"""Monitors a node's speed, memory, disk and connections, and detects outages.

Raft replaces a leader only if it stops sending heartbeats. A node can also be slow, full, or
unreachable for clients, and this package detects that. `raft.node.self_check` sends the findings to
the other members as *health reports*, and `raft.node.succession` acts on them.
"""
