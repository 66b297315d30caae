"""Bits that rot on a disk, in what other servers have as well."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.simulators.whole.host import Host


def strike(host: Host, rng: random.Random) -> bool:
    """Flip a bit in an older file of the log, or in a snapshot; return whether there was one.

    The newest segment is left alone: its last frame could be mistaken for one that was torn by a
    loss of power, and what it acknowledged would be lost without a word.
    """
    files = host.disk.contents()
    names = list(files)
    logs = [name for name in names if name.endswith(".wal")]
    # A spare segment may stand behind the one that is written.
    candidates = logs[:-2] + [name for name in names if name.endswith(".snap")]
    if not candidates:
        return False
    name = rng.choice(candidates)
    size_bytes = len(files[name])
    if not size_bytes:
        return False
    offset, bit = rng.randrange(size_bytes), rng.randrange(8)
    host.disk.flip(name, offset, bit)
    host.is_damaged = host.view.is_damaged = True
    host.world.log(host.id, f"bit {bit} of byte {offset} of {name} rots")
    return True
