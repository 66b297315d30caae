"""`write_many`, for a node and all clients.

`pipeline` has the decisions and `iterators` the objects that callers get; neither imports Twisted.
`slots` collects the outcomes of a chunk for a node or a `RaftClient`.
"""
