"""Operator tools for disaster recovery: backups and restores.

Requests become log entries, or read the chunks of a snapshot. An operation that cannot be undone is
refused unless the caller asks for it explicitly.
"""
