"""The entry points for requests from this process and from clients.

Commands, queries and session requests become pending batches, or are forwarded to the leader. Their
answers are returned as values, or packed for the wire. Nothing here writes to the log or applies
commands.
"""
