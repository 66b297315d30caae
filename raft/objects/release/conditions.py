"""What a verdict assumes of the data and the callers, which no description shows."""

from __future__ import annotations

from enum import Enum
from typing import Final


class Condition(Enum):
    """A sentence with a place for its subjects, named by the word that joins them.

    They are printed in this order, so those that can lose a value come first, and those that a
    starting node checks come last.
    """

    NOT_STORED_YET = (
        "Nothing stores values in {or} until all callers are deployed. Otherwise an older caller "
        "can reset them, without an error."
    )
    KEPT_IF_LEFT_OUT = (
        "A call without {or} resets no stored value that you need. During the deploy, some callers "
        "leave that out, and the command gets the default without an error."
    )
    EMPTY_IN_ROWS = (
        "During the deploy, {and} has its default in each stored record that a command builds from "
        "an argument of another class. Otherwise the calls of new callers fail with newer-field."
    )
    IGNORED_IN_JOBS = "Until the workers are deployed, jobs can do without {and}."
    VALID = "Each value of {and}."
    FITS = "In stored rows and in the calls of older callers, {and}."
    UNIQUE = "No two rows have the same value of {or}."
    REFERENCES = (
        "No caller stores or deletes rows in an order that {or} now refuses. Each command must "
        "leave its references whole, also where an older caller's row gets a new field's default."
    )
    NOT_CALLED = "No caller calls {or}."
    MAY_WRITE = "Each caller of {or} is a proxy that may write."
    NO_TIMER = "No pending timer or pass calls {or}."
    JOBS_HAVE = "Each pending job has {and}, even one that an earlier release has enqueued."
    NEVER_USED = (
        "No earlier or rolled-back release has had another member with the value of {or}. "
        "Otherwise the nodes refuse this code. With --running, this check finds that out."
    )


DELETED_VALUES: Final = (
    "These values work unless an earlier release has used one for a member that is gone. Only the "
    "cluster knows that, so add --running to get values that are certain to be free."
)
UNKNOWN_CONSTRAINTS: Final = (
    "You have changed no constraint such as max_length. This check cannot tell, because the file "
    "has format 1; describe the deployed release again."
)
ROLLED_BACK: Final = (
    "This code also fits the fields and types that earlier or rolled-back releases have left in "
    "the cluster. Otherwise the first node refuses to start, and nothing changes."
)
EARLIER_JOBS: Final = (
    "This code can also read the pending jobs of releases before the previous one. Otherwise the "
    "first node refuses to start, and nothing changes."
)
CHECKED_BY_NODES: Final = ROLLED_BACK, EARLIER_JOBS
"""Nearly every release has these, and they risk nothing. Printed, they would hide the others."""
