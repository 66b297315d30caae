"""What `raft.aio` and `raft.blocking` need to run the Twisted recipes in a background thread.

So each recipe has one implementation, and leases are renewed while the program is busy. No code of
the application runs in that thread, and the global reactor is not touched.
"""
