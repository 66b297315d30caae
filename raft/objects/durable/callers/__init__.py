"""Calls from proxies whose record classes differ from this node's, as during a deploy.

A proxy describes its records in each call, as a SQL statement names its columns. If that equals the
node's own description, nothing else in this package runs.

    registry         the differing callers that a node has seen, for its status
    other_call       one call of such a caller
    tracing          the records that this call has received, read and stored
    lacked_fields    the rule for fields that only the node has
    nested_records   whether a record without a key is still the stored one
    access           what a caller can do with a field that only it has
    deleted_fields   the rule for fields that only the caller has
    replaced_fields  what a caller without a description can no longer send
"""
