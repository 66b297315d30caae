"""The search for an order of one key's operations that explains every result.

Operations are ordered only when a return forces it ("just in time"). An open operation may still
take effect later, and unless another depends on it, nothing is lost by waiting. A *position* of the
search consists of the next return, the state, and two sets of open operations. These are bit sets
over *slots*. A slot is reused once its operation has returned, so the sets are only as large as the
concurrency.

- *available*: the operations that may still take effect.
- *owed*: the available operations that must take effect before they return.

An open operation that is not available has already taken effect. An operation with an unknown
outcome is available but never owed. Seven facts keep the search small. None is a heuristic, so no
valid order is missed:

1. An operation that changes nothing and is legal in the current state can be placed at once,
   because any valid order that has it later stays valid with it here. So reads never cause a
   branch.
2. A blind write hides the other open blind writes: they can be placed directly before it, where no
   read sees them. They are then no longer owed, but stay available. The same holds for a write of
   the current value.
3. An operation that is not owed is placed only if an open operation needs the state that it
   produces. Otherwise it can be left out.
4. Among equal operations, the one that is due first is placed first.
5. A position is at least as good as another with the same owed set and fewer available operations.
   So only the best positions need to be remembered.
6. All values that no remaining operation reads or expects are equivalent.
7. A value that is read later must either be the current state, or still have an operation left that
   can write it.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterator, Sequence
from enum import Enum

from raft.tools.checker.moves import ABSENT, UNREAD, Kind, Move, State, result_of


class Outcome(Enum):
    """The result of `Search.run`: an order was found, none exists, or the question is open."""

    FOUND = 1
    NONE = 2
    OPEN = 3


Position = tuple[int, State, int, int]
"""(index of the next return, state, available set, owed set)."""


class Search:
    """A resumable depth-first search for an order of one key's operations that explains them all.

    Attributes:
        steps_taken: the number of steps that the last `run` took.
        furthest: the index of the first return that no order got past. Some order explains all
            earlier returns.
    """

    def __init__(self, moves: Sequence[Move], initial: State) -> None:
        self._moves = moves
        self._opened: list[list[int]] = []
        self._returns: list[int] = []
        self._bits = [0] * len(moves)
        self._arrange()
        self._new: list[int] = []
        self._new_owed: list[int] = []
        for opened in self._opened:
            new = new_owed = 0
            for each in opened:
                new |= self._bits[each]
                if moves[each].return_ns is not None:
                    new_owed |= self._bits[each]
            self._new.append(new)
            self._new_owed.append(new_owed)
        self._wanted_next = self._next_wants()
        self._looked_for: dict[State, float] = {}
        self._needed_until: dict[State, int] = {}
        self._written_until: dict[State, int] = {}
        self._has_general = any(each.kind >= Kind.GENERAL for each in moves)
        if not self._has_general:
            self._look_ahead()
        # These tables describe the moves that are open at return `_at`: the move in each slot, and
        # bit sets of the moves of each kind, keyed by the state that they need or produce.
        self._at = -1
        self._in_slot: dict[int, int] = {}
        self._readers: dict[State, int] = {}
        self._unless: dict[State, int] = {}
        self._writers: dict[State, int] = {}
        self._needing: dict[State, int] = {}
        self._swaps_to: dict[State, int] = {}
        self._of_kind = [0] * (max(Kind) + 1)
        self._seen: dict[tuple[int, State, int], list[int]] = {}
        self._stack: list[Position] = []
        self.steps_taken = self.furthest = 0
        if self._returns:
            self._stack.append((0, initial, self._new[0], self._new_owed[0]))
        self._is_found = not self._returns

    def _look_ahead(self) -> None:
        """Record for each state the last return at which it is tested, needed or written."""
        ends = {number: index for index, number in enumerate(self._returns)}
        looked_for, needed, written = self._looked_for, self._needed_until, self._written_until
        for index, opened in enumerate(self._opened):
            for number in opened:
                move = self._moves[number]
                kind = move.kind
                if kind is Kind.READ or kind is Kind.SWAP or kind is Kind.UNLESS:
                    end = ends.get(number, math.inf)
                    if end > looked_for.get(move.need, -1):
                        looked_for[move.need] = end
                    # `index` only increases, so the last assignment is the latest one.
                    if kind is not Kind.UNLESS and move.return_ns is not None:
                        needed[move.need] = index
                if kind is Kind.WRITE or kind is Kind.SWAP or kind is Kind.CLEAR:
                    written[ABSENT if kind is Kind.CLEAR else move.to] = index

    def _arrange(self) -> None:
        """Sort the calls and returns by time, and give each move a bit for the sets of open moves.

        At equal times calls come first, so that the operations overlap and more orders are legal.
        """
        moves = self._moves
        events = [(each.call_ns, 0, number) for number, each in enumerate(moves)]
        events += [
            (each.return_ns, 1, number)
            for number, each in enumerate(moves)
            if each.return_ns is not None
        ]
        events.sort()
        free: list[int] = []
        highest = 0
        opened: list[int] = []
        for _, is_return, number in events:
            if is_return:
                self._opened.append(opened)
                self._returns.append(number)
                opened = []
                free.append(self._bits[number])
            else:
                opened.append(number)
                if free:
                    self._bits[number] = free.pop()
                else:
                    self._bits[number] = 1 << highest
                    highest += 1

    def _next_wants(self) -> list[State]:
        """Return, for each return event, the state that the next read or swap to return needs."""
        wants: list[State] = [None] * len(self._returns)
        following: State = None
        for index in range(len(self._returns) - 1, -1, -1):
            wants[index] = following
            move = self._moves[self._returns[index]]
            if move.kind in (Kind.READ, Kind.SWAP):
                following = move.need
        return wants

    @property
    def blocked_ns(self) -> int | None:
        """The time of the first return that no order got past, or None if there is none."""
        if self.furthest >= len(self._returns):
            return None
        return self._moves[self._returns[self.furthest]].return_ns

    # -- What is open ----------------------------------------------------------------------

    def _toggle(self, number: int) -> None:
        """Add a move to the tables of open moves, or remove it if it is already there."""
        move, bit = self._moves[number], self._bits[number]
        kind = move.kind
        self._of_kind[kind] ^= bit
        if kind is Kind.READ:
            _flip(self._readers, move.need, bit)
        elif kind is Kind.WRITE:
            _flip(self._writers, move.to, bit)
        elif kind is Kind.SWAP:
            _flip(self._needing, move.need, bit)
            _flip(self._swaps_to, move.to, bit)
        elif kind is Kind.UNLESS:
            _flip(self._unless, move.need, bit)

    def _move_to(self, index: int) -> None:
        """Update the tables to hold exactly the operations in progress at the `index`-th return."""
        in_slot, bits = self._in_slot, self._bits
        while self._at < index:
            if self._at >= 0:
                self._toggle(self._returns[self._at])
            self._at += 1
            for number in self._opened[self._at]:
                in_slot[bits[number]] = number
                self._toggle(number)
        while self._at > index:
            for number in self._opened[self._at]:
                self._toggle(number)
            self._at -= 1
            number = self._returns[self._at]
            in_slot[bits[number]] = number
            self._toggle(number)

    # -- The search ------------------------------------------------------------------------

    def run(self, steps: int) -> Outcome:
        """Continue the search for at most `steps` steps. Return OPEN if it is still undecided."""
        stack, last = self._stack, len(self._returns)
        # A general move may test any state, so fact 6 does not apply if there is one.
        always = math.inf if self._has_general else -1
        self.steps_taken = 0
        while stack and not self._is_found:
            if self.steps_taken >= steps:
                return Outcome.OPEN
            self.steps_taken += 1
            index, state, available, owed = stack.pop()
            if index > self.furthest:
                self.furthest = index
                if index == last:
                    self._is_found = True
                    break
            if state != ABSENT and self._looked_for.get(state, always) < index:
                state = UNREAD
            number = self._returns[index]
            if available == self._bits[number] == owed:
                # Only this move is open, which is common when there are many keys. There is no
                # choice to make, so the tables need no update.
                after = result_of(self._moves[number], state)
                if after is not None:
                    self._pass(index, after, 0, 0)
                continue
            if index != self._at:
                self._move_to(index)
            if owed:
                fitting = self._fitting(state, owed)
                available ^= fitting
                # A write of the current state may take effect here or later (fact 2).
                owed &= ~(fitting | self._writers.get(state, 0))
            if stack and self._is_no_better(index, state, available, owed):
                continue
            bit = self._bits[number]
            if available & bit:
                self._branch(index, bit, state, available, owed)
            else:
                self._pass(index, state, available, owed)
        return Outcome.FOUND if self._is_found else Outcome.NONE

    def _fitting(self, state: State, owed: int) -> int:
        """Return the bit set of moves that must take effect, change nothing and fit `state`.

        These can be placed at once; see fact 1 in the module docstring.
        """
        fitting = self._readers.get(state, 0)
        unless = self._of_kind[Kind.UNLESS]
        if unless:
            fitting |= unless & ~self._unless.get(state, 0)
        general = self._of_kind[Kind.GENERAL_READ] & owed
        for bit in _bits_of(general):
            if self._after(bit, state) is not None:
                fitting |= bit
        return fitting & owed

    def _is_no_better(self, index: int, state: State, available: int, owed: int) -> bool:
        """Return whether an equal or better position was seen (fact 5). If not, record this one."""
        key = (index, state, owed)
        before = self._seen.get(key)
        if before is None:
            self._seen[key] = [available]
            return False
        for each in before:
            if available & ~each == 0:
                return True
        before[:] = [each for each in before if each & ~available]
        before.append(available)
        return False

    def _pass(self, index: int, state: State, available: int, owed: int) -> None:
        """Push onto the search stack the position that follows the return event `index`."""
        index += 1
        if index < len(self._returns):
            available |= self._new[index]
            owed |= self._new_owed[index]
        self._stack.append((index, state, available, owed))

    def _branch(self, index: int, bit: int, state: State, available: int, owed: int) -> None:
        """Push the successors of a position in which the returning move is still available.

        The last one pushed is tried first.
        """
        rank = self._moves[self._returns[index]].rank
        sooner: list[Position] = []
        for other in self._useful(bit, state, available, owed):
            after = self._after(other, state)
            left = available ^ other
            if after is None or (after != state and self._is_lost(state, left, owed & ~other)):
                continue
            position = (index, after, left, self._still_owed(other, owed))
            if self._moves[self._in_slot[other]].rank < rank:
                sooner.append(position)
            else:
                self._stack.append(position)
        self._place_or_pass(index, bit, state, available ^ bit, owed)
        self._stack += sooner

    def _place_or_pass(self, index: int, bit: int, state: State, left: int, owed: int) -> None:
        """Push the positions in which the returning move is placed here, or was hidden earlier."""
        after = self._after(bit, state)
        if after is not None and after != state and self._is_lost(state, left, owed & ~bit):
            after = None
        if not owed & bit and not self._is_lost(self._moves[self._in_slot[bit]].to, left, owed):
            # Push last, and so try first, the position whose state is needed next.
            if after is not None and self._wanted_next[self._at] == after:
                self._pass(index, state, left, owed)
            else:
                if after is not None:
                    self._pass(index, after, left, self._still_owed(bit, owed))
                self._pass(index, state, left, owed)
                return
        if after is not None:
            self._pass(index, after, left, self._still_owed(bit, owed))

    def _is_lost(self, state: State, available: int, owed: int) -> bool:
        """Return whether `state` is needed later although no move is left to write it (fact 7).

        The answer is meaningful only if `state` is not the current state.
        """
        if self._has_general or (
            self._needed_until.get(state, -1) <= self._at
            and not self._readers.get(state, 0) & owed
            and not self._needing.get(state, 0) & owed
        ):
            return False
        if state == ABSENT and self._of_kind[Kind.CLEAR] & available:
            return False
        return (
            self._written_until.get(state, -1) <= self._at
            and not self._writers.get(state, 0) & available
            and not self._swaps_to.get(state, 0) & available
        )

    def _after(self, bit: int, state: State) -> State | None:
        """Return the state after the open move with this `bit`, or None if it is impossible."""
        return result_of(self._moves[self._in_slot[bit]], state)

    def _still_owed(self, bit: int, owed: int) -> int:
        """Return the bit set of moves that must still take effect after the move `bit`.

        The move itself is removed, and so are the writes that it hides; see fact 2 in the module
        docstring.
        """
        owed &= ~bit
        if owed:
            kind = self._moves[self._in_slot[bit]].kind
            if kind is Kind.WRITE:
                owed &= ~self._of_kind[Kind.WRITE]
            elif kind is Kind.CLEAR:
                # A write of ABSENT cannot come directly before a CLEAR, so it is not hidden.
                owed &= ~(self._of_kind[Kind.WRITE] & ~self._writers.get(ABSENT, 0))
        return owed

    # -- Moves that may precede the returning move -----------------------------------------

    def _useful(self, bit: int, state: State, available: int, owed: int) -> list[int]:
        """Return the bits of the other open moves that are worth trying before the move `bit`.

        See facts 3 and 4 in the module docstring.
        """
        of_kind = self._of_kind
        others = available & ~bit
        general = of_kind[Kind.GENERAL]
        # Whether some open move could benefit from any change of the state.
        any_other = bool(
            general & available
            or self._unless.get(state, 0) & owed
            or of_kind[Kind.GENERAL_READ] & owed
            or (state == ABSENT and of_kind[Kind.CLEAR] & available)
        )
        found: list[int] = []
        writes = of_kind[Kind.WRITE] & others
        if writes:
            # Writing the current state again is useful only if it hides another write.
            skipped = () if writes & owed else (state,)
            if any_other:
                found += self._first_of_each(writes, skipped, owed)
            else:
                for wanted in self._wanted(available, owed):
                    equal = self._writers.get(wanted, 0) & others
                    if equal and wanted not in skipped:
                        found.append(self._first(equal, owed))
        swaps = self._needing.get(state, 0) & others
        if state != ABSENT:
            swaps |= of_kind[Kind.CLEAR] & others
        for each in self._first_of_each(swaps, (), owed) if swaps else ():
            if each & owed or any_other or self._is_wanted(each, available, owed):
                found.append(each)
        if general & others:
            found += self._first_of_each(general & others, (), owed)
            in_slot, moves = self._in_slot, self._moves
            found.sort(key=lambda each: -moves[in_slot[each]].rank)
        return found

    def _wanted(self, available: int, owed: int) -> set[State]:
        """Return the states that the open reads and swaps need."""
        in_slot, moves = self._in_slot, self._moves
        readers = self._of_kind[Kind.READ] & owed
        wanted = {moves[in_slot[each]].need for each in _bits_of(readers)}
        if self._needing:
            wanted.update(need for need, mask in self._needing.items() if mask & available)
        return wanted

    def _is_wanted(self, bit: int, available: int, owed: int) -> bool:
        move = self._moves[self._in_slot[bit]]
        after = ABSENT if move.kind is Kind.CLEAR else move.to
        return bool(
            self._readers.get(after, 0) & owed or self._needing.get(after, 0) & available & ~bit
        )

    def _first_of_each(self, mask: int, skipped: tuple[State, ...], owed: int) -> list[int]:
        """Return one move from each set of equal moves: the one that is due first (fact 4)."""
        groups: dict[Hashable, int] = {}
        for bit in _bits_of(mask):
            move = self._moves[self._in_slot[bit]]
            if move.kind is Kind.GENERAL:
                name: Hashable = bit if move.equals is None else (move.equals,)
            elif move.kind is Kind.WRITE and move.to in skipped:
                continue
            else:
                name = (move.kind, move.need, move.to)
            groups[name] = groups.get(name, 0) | bit
        return [self._first(each, owed) for each in groups.values()]

    def _first(self, mask: int, owed: int) -> int:
        """Choose among equal moves: prefer those that are owed, then the earliest to return."""
        if mask & (mask - 1) == 0:
            return mask
        if mask & owed:
            mask &= owed

        def end(bit: int) -> float:
            return_ns = self._moves[self._in_slot[bit]].return_ns
            return float("inf") if return_ns is None else return_ns

        return min(_bits_of(mask), key=end)


def _flip(table: dict[State, int], state: State, bit: int) -> None:
    left = table.get(state, 0) ^ bit
    if left:
        table[state] = left
    else:
        del table[state]


def _bits_of(mask: int) -> Iterator[int]:
    while mask:
        bit = mask & -mask
        yield bit
        mask ^= bit
