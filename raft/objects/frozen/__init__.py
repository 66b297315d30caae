"""The engine of `Replicated` and `Coordinated`, in which every node runs each command.

Its behaviour is frozen, because existing logs must replay to the same state.
"""
