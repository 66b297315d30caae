"""The network protocol: AMP boxes and commands, and the connections that carry them.

`boxes` parses and writes, `commands` and `arguments` declare the protocol, `wire` translates Raft's
messages, and `handshake` is the handshake. `connection` is the base of all connections: those
between nodes (`peer`), and both ends of a client's (`server`, `client`).
"""
