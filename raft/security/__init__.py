"""Identities, certificates and keys, and their files. It uses no sockets and no Twisted."""
