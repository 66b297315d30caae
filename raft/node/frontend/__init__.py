"""Calls of this process and of clients: they become requests, or go on to the leader.

In come commands, queries and sessions; out go answers, packed for the wire or as values. Nothing
here touches the log or the machine.
"""
