"""The programs behind `raft release`: what a release of a `Durable` class does to the previous one.

    constraints     those of a field, such as `max_length`, and which of two is stricter
    description     the file that describes a release
    describing      makes it from the code
    edits           the places in which two types differ, and what a reader then cannot read
    stored_records  the records and fields in the rows of a release
    stored_state    whether a node would start on the state of a running cluster
    conditions      what a verdict assumes
    changes         what each difference means for nodes, callers, workers and timers
    plan            the order of the deploy, and the verdict

No node imports this package.
"""
