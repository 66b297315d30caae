"""The check that `restore` brings back the state of a hand-written state machine.

`attributes` says what counts as state, `checksums` describes it, and `verdict` compares the
descriptions. Nodes and test tools share these. A node has no second instance, so `child` resets a
forked copy to its `first_state`. `columns` compares the data of two releases instead.
"""
