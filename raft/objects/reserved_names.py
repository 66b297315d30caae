"""The words that txraft reserves in the commands and timers of a `Durable` class."""

from typing import Final

PASS: Final = "$pass"  # noqa: S105
"""The argument in which the timer of a pass has its cursor."""

DATA: Final = "$data"
"""The first word of the commands of `raft data`."""
CORRECTION: Final = "$data-change"
"""The name of those among them that change rows."""
