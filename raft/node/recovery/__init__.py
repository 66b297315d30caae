"""Operator tools for disaster recovery: backups, restores and skipping a poison command.

Requests become log entries, or read the chunks of a snapshot. An operation that cannot be undone is
refused unless the caller asks for it explicitly.
"""
