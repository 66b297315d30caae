"""Connections between nodes: `network` owns those that a node dials and those that it accepts."""
