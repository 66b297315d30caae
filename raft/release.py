"""The number of this release; reading the distribution's metadata would take 50 ms."""

from typing import Final

VERSION: Final = "0.2.0"
