"""The values in a client's calls and their results.

They are apart from `raft.interfaces`, which exports them too, so that a client starts without
importing zope.interface.
"""

from __future__ import annotations

import math
from typing import Any

from attrs import frozen

from raft.errors import BadCommand

Value = None | bool | int | float | str | bytes | list[Any] | tuple[Any, ...] | dict[Any, Any]
"""See `raft.interfaces.Value`."""


LONGEST_WAIT_SECONDS = 60.0
"""The longest time for which a node holds a waiting query."""


CONSISTENCIES = ("linearizable", "lease", "local", "bounded")
"""The consistency levels of reads; see `ReadTerms`."""

HIGHEST_INDEX = (1 << 63) - 1


@frozen
class ReadTerms:
    """The requirements of a read on the state from which it is answered [RULES R8-R10].

    Attributes:
        consistency: `linearizable` is confirmed by a quorum, and works on any node. `lease` gives
            the same guarantee, using the leader lease if there is one. `local` reads the node's
            current state, and `bounded` does so only if that state is no older than
            `max_age_seconds`. The empty string means `linearizable` on a node that leads or
            forwards requests, and gets a redirect from any other node.
        min_index: an index that the state must have applied, usually that of the caller's last
            write or read.
        max_age_seconds: the maximum time since the node last knew its state to be current. It is
            required for `bounded`, and not allowed otherwise.

    Raises:
        BadCommand: a value is invalid; the message names the valid ones.
    """

    consistency: str = ""
    min_index: int = 0
    max_age_seconds: float | None = None

    def __attrs_post_init__(self) -> None:
        """Validate the fields."""
        word, index, age = self.consistency, self.min_index, self.max_age_seconds
        if word not in ("", *CONSISTENCIES):
            raise BadCommand(f"consistency is {word!r}; use one of {', '.join(CONSISTENCIES)}")
        if not _is_whole(index) or not 0 <= index <= HIGHEST_INDEX:
            raise BadCommand(f"min_index is {index!r}; give the index of an entry, 0 or more")
        if age is not None and (not _is_number(age) or not age >= 0 or age == math.inf):
            raise BadCommand(f"max_age is {age!r}; give seconds, 0 or more")
        if (word == "bounded") != (age is not None):
            raise BadCommand(
                "max_age (--max-age) and consistency 'bounded' go together; give both or neither"
            )

    @property
    def is_local(self) -> bool:
        """Whether the node can answer without contacting another node."""
        return self.consistency in ("local", "bounded")

    @property
    def on_any_node(self) -> bool:
        """Whether a follower answers the read even if it does not forward requests."""
        return self.consistency not in ("", "lease")


def _is_whole(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


PLAIN_TERMS = ReadTerms()


@frozen
class Indexed:
    """A result, with the log index of the state that it belongs to.

    Attributes:
        value: the state machine's result or answer.
        index: for a write, the index of its entry; for a read, the last index that the state had
            applied. A later read with `min_index=index` sees at least this state, on any node.
        age_seconds: for a read, the time since the node last knew its state to be current. It is 0
            if a quorum or the leader lease confirmed the state, and infinity if the node has never
            known.
    """

    value: Any
    index: int
    age_seconds: float = 0.0
