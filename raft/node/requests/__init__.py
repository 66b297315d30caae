"""Pending commands and queries, which wait for a turn, for the log or for the state machine.

This package takes batches of requests, answers each batch exactly once, and refuses requests under
overload. It knows nothing of sockets or clients.
"""
