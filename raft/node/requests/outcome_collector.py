"""One answer from the outcomes of parts."""

from __future__ import annotations

import msgspec
from attrs import Factory, define

from raft.errors import RaftError
from raft.node.requests.answers import Answered, Outcome


def outcome_of(error: RaftError) -> Outcome:
    """Return the outcome of one command that `error` is."""
    return error.code, msgspec.msgpack.encode(error.to_wire())


@define(eq=False)
class OutcomeCollector:
    """Puts the outcomes of parts, and of what was refused before, into one answer.

    If every part failed as a whole and alike, with nothing refused before, that error is the
    answer: a redirect, above all. Otherwise each command has an outcome of its own: one part
    may be refused for certain, and another one be in the log.
    """

    answer: Answered
    refused: dict[int, Outcome]
    sizes: list[int] = Factory(list)
    results: dict[int, list[Outcome] | RaftError] = Factory(dict)

    def part(self, size: int) -> Answered:
        """Return what takes the result of one more part, of `size` commands."""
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
