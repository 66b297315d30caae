"""The cluster's configuration: its members, and the computation of majorities.

A `Configuration` is a value that is replicated through the log. It lists the voters and learners
and, during joint consensus, the outgoing voters. Elections, commits and reads then need a majority
of *both* sets of voters, which are called its *halves* [D 4.3]. One function, `agreed`, computes
every value that a majority must have reached, such as the commit index.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from functools import cached_property

from attrs import field, frozen


def _by_id(members: Iterable[Member]) -> tuple[Member, ...]:
    return tuple(sorted(members, key=lambda member: member.id))


def _names(names: Iterable[str]) -> frozenset[str]:
    return frozenset(names)


@frozen
class Member:
    """One server in a configuration [RULES M7].

    A server is identified by its `id` together with its `incarnation`, the random id of its data
    directory, which is empty until the first contact. The addresses are endpoint strings, and are
    not part of the identity.
    """

    id: str
    incarnation: str = ""
    peer_address: str = ""
    client_address: str = ""
    voter: bool = True


@frozen
class Configuration:
    """The members of the cluster, and the target of a membership change in progress.

    `outgoing` names the old voters while the configuration is joint. `target` lists the future
    members during a change that needs several steps, because new voters must first catch up as
    learners or because it needs a joint configuration. Otherwise it is empty. The target is in the
    log so that any leader can finish a change that another one began [RULES M3].
    """

    members: tuple[Member, ...] = field(default=(), converter=_by_id)
    outgoing: frozenset[str] = field(default=frozenset(), converter=_names)
    target: tuple[Member, ...] = field(default=(), converter=_by_id)

    @cached_property
    def voters(self) -> frozenset[str]:
        """The ids of the (incoming) voters."""
        return frozenset(member.id for member in self.members if member.voter)

    @cached_property
    def ids(self) -> frozenset[str]:
        """The ids of all servers that must be sent the log: members and outgoing voters."""
        return frozenset(member.id for member in self.members) | self.outgoing

    @cached_property
    def halves(self) -> tuple[frozenset[str], ...]:
        """The sets of voters that must each have a majority: one, or two while joint."""
        return (self.voters, self.outgoing) if self.outgoing else (self.voters,)

    @property
    def is_joint(self) -> bool:
        """Whether old and new voters must both agree."""
        return bool(self.outgoing)

    @property
    def newcomers(self) -> tuple[str, ...]:
        """The ids of the future voters that must catch up before they get their vote."""
        wanted = (member.id for member in self.target if member.voter)
        return tuple(server for server in wanted if not self.is_voter(server))

    def is_voter(self, server: str) -> bool:
        """Return whether `server` is an incoming or an outgoing voter."""
        return server in self.voters or server in self.outgoing

    def member(self, server: str) -> Member | None:
        """Return the member of that id, or None."""
        return self._by_name.get(server)

    @cached_property
    def _by_name(self) -> dict[str, Member]:
        return {member.id: member for member in reversed(self.members)}

    def majority(self, granted: Iterable[str]) -> bool:
        """Return whether the distinct ids in `granted` are a majority of each half [RULES E3]."""
        names = frozenset(granted)
        return all(len(half & names) > len(half) // 2 for half in self.halves)

    def agreed(self, reached: Callable[[str], float]) -> float:
        """Return the greatest value that a majority of each half has `reached`.

        For match indexes, this is the highest index that may be committed. For contact times, it is
        the last time at which a quorum was heard. For sequence numbers, it is the newest confirmed
        round. Without voters, the result is minus infinity.
        """
        return min([_majority_value(half, reached) for half in self.halves])


def _majority_value(half: frozenset[str], reached: Callable[[str], float]) -> float:
    if not half:
        return -math.inf
    return sorted(map(reached, half))[(len(half) - 1) // 2]
