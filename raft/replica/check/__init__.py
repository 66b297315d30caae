"""The check that `restore` brings back the state of a hand-written state machine.

`attributes` says what counts as state, `survey` reads it, `checksums` compares two readings, and
`verdict` judges a restore. Nodes and test tools share these. A node has no second instance, so
`child` resets a forked copy to its `first_state`. `columns` compares the data of two releases.
"""
