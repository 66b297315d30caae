"""Records histories of operations, and checks whether they are linearizable."""
