"""The background thread in which `raft.aio` and `raft.blocking` run the Twisted recipes.

This way each recipe has a single implementation, and leases are renewed while the program is busy.
No application code runs in that thread, and the global reactor is not used.
"""
