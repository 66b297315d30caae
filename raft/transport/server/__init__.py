"""The node's end of client connections: the listener, the protocol and authorization."""
