"""Verification that a node's state is the same as its peers', and as its own before a restart.

`agreement` has the rules, and the interface by which the other components learn of the result.
`divergence` compares digests with the peers, and `checkpoints` with the node's previous run.
"""
