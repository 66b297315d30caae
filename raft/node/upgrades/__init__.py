"""Changes of the application's code while the cluster keeps its data.

`policy` decides whether a switch to a new version may happen, and `machine_versions` appends it.
`skipping` appends the entries that skip a command, and `apply_limit` keeps a node from applying
entries whose outcome a skip or a version switch may still change.
"""
