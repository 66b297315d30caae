"""Mutual TLS by Twisted and OpenSSL: contexts, handshakes, and the names that they prove."""
