"""The advice that ends a message about a damaged data directory."""

from __future__ import annotations

from typing import Final

REPLACE_NODE: Final = (
    "if a majority of the voters runs without this node, remove it and add it again with an empty "
    "directory; otherwise keep the directory, which may have the only copy of your data"
)
