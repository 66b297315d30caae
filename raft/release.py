"""The release number, as a constant because reading the distribution's metadata takes 50 ms."""

import re
from typing import Final

VERSION: Final = "0.13.0"
OLDEST: Final = "0.12"
"""The oldest release whose nodes this one talks to."""


def is_too_old(release: str) -> bool:
    """Return whether a node names a release before `OLDEST`. The first ones name none."""
    return _numbers(release) < _numbers(OLDEST)


def _numbers(release: str) -> list[int]:
    return [int(each) for each in re.findall("[0-9]{1,9}", release)[:2]]
