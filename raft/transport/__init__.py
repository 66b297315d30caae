"""The network protocol: AMP boxes and commands, and the connections that carry them.

`boxes` parses and encodes boxes, `commands`, `responses` and `arguments` declare the protocol,
`wire` converts Raft's messages, and `handshake` identifies the two ends. `connection` has the base
class of all connections: those between nodes (`peer`), and both ends of a client connection
(`server`, `client`).
"""
