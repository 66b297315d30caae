"""The node's main loop: each turn steps the core once and carries out its outputs.

The inputs are messages, proposals and deadlines. The outputs are log writes, messages and applied
entries. The protocol dictates their order, which `raft.node.turn.turn` defines.
"""
