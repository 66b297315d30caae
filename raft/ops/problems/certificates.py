"""Problems of certificates, CAs and access files."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection, Iterator
from itertools import permutations, product
from typing import Final

from raft.ops.problems.kinds import Problem, check, declare
from raft.ops.problems.phrases import RENEWAL, names
from raft.ops.status.member import Authority
from raft.ops.status.node import Status

EXPIRED: Final = declare("expired", "critical", 180, "The certificate of {id} has expired")


def expired_certificate(id: str) -> Problem:
    """Return the problem of node `id`, whose certificate has expired."""
    return EXPIRED.at(id, "It can neither open nor accept new connections.", RENEWAL)


EXPIRES: Final = declare("expires", "warning", 560, "The certificate of {id} expires soon")
RELOAD: Final = declare("reload", "warning", 590, "{id} cannot load its new certificates")
ACCESS_FILE: Final = declare("access-file", "warning", 585, "{id} cannot load its new access file")


@check
def _own_certificate(status: Status) -> Iterator[Problem]:
    id, tls = status.id, status.tls
    if not tls:
        return
    if tls["expires_seconds"] <= 0:
        yield expired_certificate(id)
    elif tls["expires_soon"]:
        left = (
            f"In {tls['expires_seconds'] / 86_400:.1f} days it will be unable to open or accept "
            "new connections."
        )
        yield EXPIRES.at(id, left, RENEWAL)
    if tls.get("access_failed"):
        say = "Correct the file; until then the node keeps its previous rules and certificates."
        yield ACCESS_FILE.at(id, tls["reload_error"], (say, ""))
    elif tls["reload_error"]:
        remedy = "Correct the file; until then the node keeps its previous certificates.", ""
        yield RELOAD.at(id, tls["reload_error"], remedy)


ROTATION: Final = (
    "Install its current certificate and authorities.pem; no restart is needed. To compare files:",
    "raft certs show FILE",
)
AUTHORITY: Final = declare(
    "authority", "warning", 550, "{id} and other nodes do not trust the same CA"
)


@check
def _authorities(status: Status) -> Iterator[Problem]:
    """Yield a problem for each of the fewest members without which all would trust each other."""
    refusals = [
        (one.id, other.id)
        for one, other in permutations(status.running, 2)
        if not _accepts(one.trusts or (), other.signed_by or ())
    ]
    while refusals:
        involved = Counter(id for pair in refusals for id in pair)
        refusing = Counter(id for id, _ in refusals)
        id = max(sorted(involved), key=lambda each: (involved[each], refusing[each]))
        others = sorted({each for pair in refusals if id in pair for each in pair} - {id})
        refusals = [pair for pair in refusals if id not in pair]
        effect = f"Its open connections last, but it can make no new one with {names(others)}."
        yield AUTHORITY.at(id, effect, ROTATION)


def _accepts(trusts: Collection[Authority], signed_by: Collection[Authority]) -> bool:
    """Return whether a node that `trusts` these CAs accepts a certificate; True if unknown."""
    return not (trusts and signed_by) or any(
        signer["key"] == each["key"] if signer["key"] else signer["name"] == each["name"]
        for signer, each in product(signed_by, trusts)
    )


CLIENT_EXPIRES: Final = declare(
    "client-expires", "warning", 570, "The certificate of the client {id} expires soon"
)


@check
def _clients(status: Status) -> Iterator[Problem]:
    ends: dict[str, int] = {}
    for member in status.running:
        for name, at in member.expiring_clients.items():
            ends[name] = min(at, ends.get(name, at))
    for name, at in sorted(ends.items()):
        yield CLIENT_EXPIRES.at(
            name,
            f"From {time.strftime('%Y-%m-%d %H:%M UTC', time.gmtime(at))} on, the nodes refuse it.",
            ("Renew it where the CA is kept:", "raft certs renew DIRECTORY"),
            ("Install the new file for each process that uses it, and restart those.", ""),
            ("If that is done, wait: a node remembers a client's certificate for 25 hours.", ""),
        )


ACCESS: Final = declare(
    "access", "warning", 580, "The access file of {id} differs from that of other nodes"
)


@check
def _access(status: Status) -> Iterator[Problem]:
    digests = {each.id: each.access_digest for each in status.running if each.access_digest}
    counts = Counter(digests.values())
    usual = max(counts, key=counts.__getitem__, default="")
    others = ", ".join(id for id, digest in digests.items() if digest == usual)
    for id in (id for id, digest in digests.items() if digest != usual):
        yield ACCESS.at(
            id,
            f"Its tokens, names or denied names differ from those of {others}, so a client may be "
            "accepted by one node and refused by another.",
            ("Find out which file is right, and install it as tls.access on every node.", ""),
        )
