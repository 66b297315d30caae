"""A deleted field stays writable for older callers unless a migration may have seen it."""

import pytest

from raft.errors import CommandError
from raft.objects import BlockingProxy
from tests.objects.durable.bench import Bench
from tests.objects.durable.releases import module_of, with_keywords

SOURCE = """
import functools
@dataclass
class User:
    name: str
    rank: int = 0
def user_of(row): return {"name": row.name}
def convert(table): convert_rows(table, user_of)
def by_default(table, function=convert_rows): function(table, user_of)
ALIAS, LISTED, PARTIAL = convert_rows, [convert_rows], functools.partial(convert_rows)
class App(Durable):
    users: Table[int, User]
    notes: Table[int, int]
    @command
    def save(self, user: User) -> None: self.users[1] = user
    @query
    def find(self) -> User: return self.users[1]
    def former_notes(self): return [*self.former("notes")]
"""
MIGRATION = """
    @migration(2)
    def second(self) -> None:
        convert_rows(self.notes, abs)
        self.notes[1] = len(self.users)
        """


def rank_after_a_change(statement, keeps_source=True):
    old = module_of(SOURCE)
    first = Bench(old.App)
    first.proxy.save(old.User("a", 1))
    source = with_keywords(SOURCE.replace("rank: int = 0", ""), version=2) + MIGRATION + statement
    node = Bench(module_of(source, keeps_source).App, first)
    node.migrate()
    proxy = type("Remote", (BlockingProxy, old.App), {})(node)
    proxy.save(old.User("a", 2))
    return proxy.find().rank


@pytest.mark.parametrize(
    "statement",
    [
        "pass",
        "self.users[1].name = 'b'",
        "self.former_notes()",
        "former = self.former('notes'); list(former)",
    ],
)
def test_a_table_that_is_used_only_through_its_typed_rows_does_not_count(statement):
    assert rank_after_a_change(statement) == 2


@pytest.mark.parametrize(
    "statement",
    [
        "convert_rows(self.users, user_of)",
        "[*self.former('users')]",
        "[*self.former('USERS'.lower())]",
        "[*getattr(self, 'former')('users')]",
        "read = self.former; [*read('users')]",
        "from raft.objects import convert_rows as each; each(self.users, user_of)",
        "former = self.former; [*map(former, ['users'])]",
        "convert(self.users)",
        "by_default(self.users)",
        "ALIAS(self.users, user_of)",
        "LISTED[0](self.users, user_of)",
        "PARTIAL(self.users, user_of)",
    ],
)
def test_a_table_counts_however_its_former_rows_are_read(statement):
    with pytest.raises(CommandError, match="no field rank since a migration"):
        rank_after_a_change(statement)


def test_without_the_source_each_table_that_is_used_counts():
    with pytest.raises(CommandError, match="no field rank since a migration"):
        rank_after_a_change("pass", keeps_source=False)
