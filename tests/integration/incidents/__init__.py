"""Faults of a real cluster with TLS, encryption and a saved context, and the way out of each.

An incident causes a problem, and types the commands that `raft status` prints for it, as a script
would. It replaces only the placeholders, and adds `--yes` if a command asks for consent.
"""
