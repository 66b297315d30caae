"""Indexes, which each node derives from its rows and keeps in memory. Nothing here is stored."""
