"""Runs the commands of a `Durable` class on the leader, and proposes their outcomes."""
