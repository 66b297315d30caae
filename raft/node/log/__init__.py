"""The contents of the log: encoding of records, a cache of recent ones, and saves in flight.

The core decides which entries the log holds, but never sees their bytes. This package turns the
entries that the core appends, or that a leader sends, into records for the disk, the peers and the
state machine.
"""
