"""Defaults that several packages share. Most others are fields of `Bounds` and `Options`."""

from typing import Final

REQUEST_TIMEOUT_SECONDS: Final = 3.0
"""A node's timeout for a request that names none."""

SEGMENT_SIZE_BYTES: Final = 16 << 20
"""The approximate size of one file of the log."""

SESSION_RESULTS: Final = 4096
"""How many results each session keeps.

More than the format's own 1,000: a client has no more commands in flight than this, so a small
number would limit its batches. Results that the client has received are not kept.
"""
