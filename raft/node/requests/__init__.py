"""The requests that this node has accepted and not answered yet.

Code belongs here if it tracks a request while that waits for the core, the log or the state
machine, and is the same for every caller. Each batch is answered once, or is refused under
overload.
"""
