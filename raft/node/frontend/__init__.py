"""The side of a node that faces its callers: the application in this process, and clients.

Code belongs here if it depends on who the caller is or how it is connected: encoding,
authorization, forwarding, retries and observers. It hands batches of encoded requests to
`raft.node.requests`.
"""
