"""Mutual TLS with Twisted and OpenSSL: contexts, handshakes, and peer identities."""
