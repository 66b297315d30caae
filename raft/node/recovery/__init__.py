"""What an operator does in need: backups, restorations, commands that no server executes.

In come orders; out go entries of the log, or pieces of a snapshot. What cannot be undone is refused
until it is asked for by name.
"""
