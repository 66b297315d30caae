"""The release number, as a constant because reading the distribution's metadata takes 50 ms."""

from typing import Final

VERSION: Final = "0.10.0"
