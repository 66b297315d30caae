"""The node's main loop: each turn passes events to the core and carries out its outputs.

A turn steps the core a second time if the save from its first step is durable at once.

The inputs are messages, proposals and deadlines. The outputs are log writes, messages and applied
entries. The protocol dictates their order, which `raft.node.turn.turn` defines.
"""
