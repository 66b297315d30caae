"""Cluster membership: which nodes are members, which may connect, and which are dialled.

The inputs are handshakes and requests to change the members. The outputs are events for the core
and the network's list of peers. The core alone decides which nodes may vote.
"""
