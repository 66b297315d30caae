"""What the simulated clusters of `raft.testing` do only for a `Durable` class."""
