"""Combines the outcomes of the parts of a batch into a single answer."""

from __future__ import annotations

import msgspec
from attrs import Factory, define

from raft.errors import RaftError
from raft.node.requests.answers import Answered, Outcome


def outcome_of(error: RaftError) -> Outcome:
    """Return `error` encoded as the outcome of one command."""
    return error.code, msgspec.msgpack.encode(error.to_wire())


@define(eq=False)
class OutcomeCollector:
    """Merges the outcomes of a batch's parts with those of the commands refused beforehand.

    If no command was refused beforehand and every part failed with the same error, typically a
    redirect, that error is the answer. Otherwise each command gets its own outcome, because one
    part may be definitely refused while another is in the log.
    """

    answer: Answered
    refused: dict[int, Outcome]
    sizes: list[int] = Factory(list)
    results: dict[int, list[Outcome] | RaftError] = Factory(dict)

    def part(self, size: int) -> Answered:
        """Add a part of `size` commands, and return the callback that takes its result."""
        number = len(self.sizes)
        self.sizes.append(size)

        def take(result: list[Outcome] | RaftError) -> None:
            self.results[number] = result
            if len(self.results) == len(self.sizes):
                self._finish()

        return take

    def _finish(self) -> None:
        ordered = [self.results[number] for number in range(len(self.sizes))]
        errors = [result for result in ordered if isinstance(result, RaftError)]
        if len(errors) == len(ordered) and not self.refused:
            first = outcome_of(errors[0])
            if all(outcome_of(error) == first for error in errors[1:]):
                self.answer(errors[0])
                return
        found: list[Outcome] = []
        for size, result in zip(self.sizes, ordered, strict=True):
            found += [outcome_of(result)] * size if isinstance(result, RaftError) else result
        for position in sorted(self.refused):
            found.insert(position, self.refused[position])
        self.answer(found)
