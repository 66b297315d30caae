"""The type of a node's status. Its descriptions go into the manual, and are the metrics' help.

A node gives out its status as a dict, whose keys are the fields of `Status`. A field has its
default if the key is absent, as in the status of a stopped node, or of another release.
"""
