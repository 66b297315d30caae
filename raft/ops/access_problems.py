"""Problems with the clients' certificates and with the access files, from the members' reports."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator

from raft.ops.problem_kinds import Facts, Problem, problem


def access_problems(running: list[Facts]) -> Iterator[Problem]:
    """Yield the problems that the `running` members show."""
    yield from _of_clients(running)
    digests = {each["id"]: each["access_digest"] for each in running if each.get("access_digest")}
    counts = Counter(digests.values())
    usual = max(counts, key=counts.__getitem__, default="")
    others = ", ".join(id for id, digest in digests.items() if digest == usual)
    for id in (id for id, digest in digests.items() if digest != usual):
        yield problem(
            "access",
            id,
            f"Its tokens, names or denied names differ from those of {others}, so a client may be "
            "accepted by one node and refused by another.",
            ("Find out which file is right, and install it as tls.access on every node.", ""),
        )


def _of_clients(running: list[Facts]) -> Iterator[Problem]:
    ends: dict[str, int] = {}
    for member in running:
        for name, at in (member.get("expiring_clients") or {}).items():
            ends[name] = min(at, ends.get(name, at))
    for name, at in sorted(ends.items()):
        yield problem(
            "client-expires",
            name,
            f"From {time.strftime('%Y-%m-%d %H:%M UTC', time.gmtime(at))} on, the nodes refuse it.",
            ("Renew it where the CA is kept:", "raft certs renew DIRECTORY"),
            ("Install the new file for each process that uses it, and restart those.", ""),
            ("If that is done, wait: a node remembers a client's certificate for 25 hours.", ""),
        )
