"""A `Durable` class stores what its commands change, and keeps it through an edit."""

import pytest

from raft.errors import CommandFailed
from tests.objects.durable.bench import Bench
from tests.objects.loading import load

SOURCE = """
@define
class Shelf:
    books: list[str] = Factory(list)

class Library(Durable):
    shelves: Table[str, Shelf]

    @command
    def add(self, shelf: str, book: str) -> Shelf:
        self.shelves.setdefault(shelf, Shelf()).books.append(book)
        if not book:
            raise PermissionError
        return self.shelves[shelf]
"""


def test_a_change_in_place_is_stored_unless_the_command_fails():
    first = Bench(load(SOURCE).Library)
    first.proxy.add("a", "one")
    with pytest.raises(CommandFailed):
        first.proxy.add("a", "")
    second = Bench(load(SOURCE.replace("append(book)", "insert(0, book)")).Library, first)
    assert second.proxy.add("a", "two").books == ["two", "one"]
