"""Snapshots: when they are taken, and how they are sent, received and installed.

Chunks from the state machine or from the leader are written to snapshot files, and received
snapshots are restored into the state machine. Long operations run in threads, or in short slices
across several turns.
"""
