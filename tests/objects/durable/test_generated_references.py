"""Random commands run against a class with references, and against SQLite's deferred foreign keys.

Both must accept the same commands, and end with the same rows.
"""

import copy
import itertools
import random
import re
import sqlite3
from collections import Counter
from contextlib import ExitStack, closing

import pytest
from twisted.internet.defer import Deferred, gatherResults

from raft.objects import BlockingProxy, BrokenReference, DeferredProxy
from raft.objects.durable.indexes import references
from raft.testing import InProcessCluster
from tests.objects.durable.releases import Release, module_of
from tests.tiers import ci_and_deep

pytestmark = pytest.mark.slow

SOURCE = """
@dataclass
class Author:
    mentor: int | None

@dataclass
class Book:
    author: int | None
    editors: list[int]
    shelf: tuple[str, int] | None

class Undone(Refusal): ...

class App(Durable):
    authors: Table[int, Author]
    shelves: Table[tuple[str, int], None]
    books: Table[int, Book]
    commands: Table[int, list[list[Any]]]
    by_mentor = Index[int, int, Author]("authors", lambda _, it: it.mentor, references="authors")
    by_author = Index[int, int, Book]("books", lambda _, it: it.author, references="authors")
    by_editor = Index[int, int, Book]("books", lambda _, it: it.editors, references="authors")
    by_shelf = Index[tuple[str, int], int, Book](
        "books", lambda _, it: it.shelf, references="shelves"
    )

    @command
    def run(self, steps: list[list[Any]], raises: bool = False) -> None:
        for name, *given in steps:
            getattr(self, name)(*given)
        if raises:
            raise Undone

    @command
    def run_in_pass(self, commands: list[list[list[Any]]]) -> None:
        self.commands.update(enumerate(commands))
        start_pass("all", self.commands, self.run_row)

    @command
    def run_row(self, key: int) -> None:
        self.run(self.commands[key])

    def inner(self, steps, raises):
        try:
            self.run(steps, raises)
        except Undone:
            pass

    def put_author(self, key, mentor):
        self.authors[key] = Author(mentor)

    def put_shelf(self, number):
        self.shelves["a", number] = None

    def put_book(self, key, author, editors, shelf):
        self.books[key] = Book(author, list(editors), None if shelf is None else ("a", shelf))

    def delete(self, table, key):
        getattr(self, table).pop(("a", key) if table == "shelves" else key, None)

    def clear(self, table):
        getattr(self, table).clear()

    def add_editor(self, key, editor):
        if key in self.books:
            self.books[key].editors.append(editor)

    def cascade(self, author):
        for key, _ in self.by_author.find(author):
            del self.books[key]
        for _, book in self.by_editor.find(author):
            book.editors = [each for each in book.editors if each != author]
        for _, pupil in self.by_mentor.find(author):
            pupil.mentor = None
        self.authors.pop(author, None)

    def move_all(self, old, new, looks_up):
        for book in list(self.books.values()):
            if looks_up:
                old in self.by_author
            if book.author == old:
                book.author = new

    @query
    def rows(self) -> list[Any]:
        authors = [[key, it.mentor] for key, it in self.authors.items()]
        books = [[key, it.author, it.shelf and it.shelf[1]] for key, it in self.books.items()]
        editors = [[key, at] for key, it in self.books.items() for at in sorted({*it.editors})]
        return [authors, [[number] for _, number in self.shelves], books, editors]
"""
UNCHECKED = re.sub(r', references="\w+"', "", SOURCE)
SCHEMA = """
CREATE TABLE authors (id INTEGER PRIMARY KEY, mentor REFERENCES authors {0});
CREATE TABLE shelves (room DEFAULT 'a', id, PRIMARY KEY (room, id));
CREATE TABLE books (
    id INTEGER PRIMARY KEY, author REFERENCES authors {0}, shelf, room DEFAULT 'a',
    FOREIGN KEY (room, shelf) REFERENCES shelves {0}
);
CREATE TABLE editors (book, editor REFERENCES authors {0}, PRIMARY KEY (book, editor));
""".format("DEFERRABLE INITIALLY DEFERRED")
BROKEN = """
SELECT 'by_mentor', id, mentor FROM authors WHERE mentor NOT IN (SELECT id FROM authors) AND mentor NOTNULL
UNION SELECT 'by_author', id, author FROM books WHERE author NOT IN (SELECT id FROM authors) AND author NOTNULL
UNION SELECT 'by_editor', book, editor FROM editors WHERE editor NOT IN (SELECT id FROM authors)
UNION SELECT 'by_shelf', id, shelf FROM books WHERE shelf NOT IN (SELECT id FROM shelves) AND shelf NOTNULL
"""  # noqa: E501
AUTHORS, SHELVES, BOOKS = 12, 4, 40


class Database:
    """The methods of the class in SQL."""

    def __init__(self, is_checked=True):
        self.connection = sqlite3.connect(":memory:", isolation_level=None)
        self.connection.executescript(f"PRAGMA foreign_keys = {is_checked}; {SCHEMA}")
        self.close = self.connection.close

    def sql(self, statement, *values):
        return self.connection.execute(statement, values).fetchall()

    def run(self, steps):
        """Return nothing if SQLite commits, or else the broken references."""
        self.sql("BEGIN")
        self.inner(steps, False)
        try:
            self.sql("COMMIT")
        except sqlite3.IntegrityError:
            broken = self.sql(BROKEN)
            assert broken
            self.sql("ROLLBACK")
            return broken
        return []

    def inner(self, steps, raises):
        self.sql("SAVEPOINT call")
        for name, *given in steps:
            getattr(self, name)(*given)
        if raises:
            self.sql("ROLLBACK TO call")
        self.sql("RELEASE call")

    def put_author(self, key, mentor):
        self.sql("REPLACE INTO authors VALUES (?, ?)", key, mentor)

    def put_shelf(self, number):
        self.sql("INSERT OR IGNORE INTO shelves (id) VALUES (?)", number)

    def put_book(self, key, author, editors, shelf):
        self.delete("books", key)
        self.sql("INSERT INTO books (id, author, shelf) VALUES (?, ?, ?)", key, author, shelf)
        for each in editors:
            self.add_editor(key, each)

    def delete(self, table, key):
        self.sql(f"DELETE FROM {table} WHERE id = ?", key)
        self.sql("DELETE FROM editors WHERE book NOT IN (SELECT id FROM books)")

    def clear(self, table):
        self.sql(f"DELETE FROM {table}")
        self.delete("books", None)

    def add_editor(self, key, editor):
        self.sql("INSERT OR IGNORE INTO editors SELECT id, ? FROM books WHERE id = ?", editor, key)

    def cascade(self, author):
        self.sql("DELETE FROM books WHERE author = ?", author)
        self.sql("DELETE FROM editors WHERE editor = ?", author)
        self.sql("UPDATE authors SET mentor = NULL WHERE mentor = ?", author)
        self.delete("authors", author)

    def move_all(self, old, new, _):
        self.sql("UPDATE books SET author = ? WHERE author = ?", new, old)

    def rows(self):
        parts = "* FROM authors", "id FROM shelves", "id, author, shelf FROM books"
        found = [self.sql(f"SELECT {each} ORDER BY id") for each in parts]
        found.append(self.sql("SELECT * FROM editors ORDER BY book, editor"))
        return [[list(row) for row in each] for each in found]


def draw_steps(rng, depth=0):
    def author():
        return rng.randrange(AUTHORS)

    def maybe(value):
        return value if rng.random() < 0.6 else None

    def book():
        editors = [author() for _ in range(rng.choice([0, 0, 1, 2]))]
        return [rng.randrange(BOOKS), maybe(author()), editors, maybe(rng.randrange(SHELVES))]

    kinds = {
        lambda: ["put_author", author(), maybe(maybe(author()))]: 8,
        lambda: ["put_shelf", rng.randrange(SHELVES)]: 2,
        lambda: ["put_book", *book()]: 14,
        lambda: ["delete", "authors", author()]: 3,
        lambda: ["delete", "shelves", rng.randrange(SHELVES)]: 1,
        lambda: ["delete", "books", rng.randrange(BOOKS)]: 1,
        lambda: ["clear", rng.choice(["authors", "shelves", "books"])]: 0.2,
        lambda: ["add_editor", rng.randrange(BOOKS), author()]: 2,
        lambda: ["cascade", author()]: 2,
        lambda: ["move_all", author(), maybe(author()), rng.random() < 0.7]: 3,
        lambda: ["inner", draw_steps(rng, depth + 1), rng.random() < 0.5]: 4 * (depth < 2),
    }
    return [each() for each in rng.choices([*kinds], [*kinds.values()], k=rng.randint(1, 4))]


class WithoutNode:
    """Makes up for the undo, which an object without a node lacks."""

    def __init__(self, kind):
        class App(kind):
            def inner(self, steps, raises):
                self.run([] if raises else steps)

        self.app = App()

    def run(self, steps):
        (app := copy.deepcopy(self.app)).run(steps)
        self.app = app

    def rows(self):
        return self.app.rows()


def refusal_of(app, steps):
    try:
        return app.run(steps)
    except BrokenReference as error:
        return error


def judge(app, database, steps, counts):
    """Run a command on both sides, and compare."""
    before = database.rows()
    broken = database.run(steps)
    if (error := refusal_of(app, steps)) is not None:
        is_shelf = error.index == "by_shelf"
        target = error.target_key[1] if is_shelf else error.target_key
        assert (error.index, error.key, target) in broken, "only the class has refused it"
        assert error.is_deleted == any(row[0] == target for row in before[is_shelf])
        counts[error.index, error.is_deleted] += 1
    else:
        assert not broken, "only SQLite has refused it"
        counts["accepted"] += 1
    assert app.rows() == database.rows()
    counts["many rows"] += len(before[2]) > 16 and "move_all" in str(steps)


@pytest.mark.parametrize("has_node", [True, False])
@pytest.mark.parametrize("seed", ci_and_deep(range(30), 1))
def test_a_class_accepts_the_same_commands_as_sqlite(seed, has_node):
    rng, kind, counts = random.Random(seed), module_of(SOURCE).App, Counter()
    with ExitStack() as stack:
        database, app = stack.enter_context(closing(Database())), WithoutNode(kind)
        if has_node:
            cluster = stack.enter_context(InProcessCluster(kind, nodes=1))
            app = type("Remote", (BlockingProxy, kind), {})(cluster)
        for _ in range(700 if has_node else 250):
            judge(app, database, draw_steps(rng), counts)
    assert counts["accepted"] > 50
    assert counts["many rows"] or not has_node
    assert len(counts) >= 8, counts


@pytest.mark.parametrize("seed", ci_and_deep(range(1, 61), 1))
def test_each_row_of_a_pass_is_judged_like_a_transaction(seed):
    rng, kind = random.Random(seed), module_of(SOURCE).App
    with closing(Database()) as database, InProcessCluster(kind, nodes=1) as cluster:
        app, refused = type("Remote", (BlockingProxy, kind), {})(cluster), []
        for _ in range(5):
            app.run_in_pass(left := [draw_steps(rng) for _ in range(100)])
            cluster.advance(1)
            for number in itertools.count():
                refused += (outcomes := [bool(database.run(each)) for each in left])
                left = [*itertools.compress(left, outcomes)][::-1]
                if number and all(outcomes):
                    break
            assert app.rows() == database.rows()
        (counts,) = (
            it for it in cluster.nodes["n1"].status()["methods"] if it["name"] == "run_row"
        )
    assert (counts["calls"], counts["refusals"], counts["failures"]) == (
        len(refused),
        sum(refused),
        0,
    )


@pytest.mark.parametrize("seed", ci_and_deep(range(30), 1))
def test_the_count_of_broken_references_equals_that_of_sqlite(seed, monkeypatch):
    monkeypatch.setattr(references, "STEP_VALUES", 2)
    rng, leader, seen = random.Random(seed), Release(UNCHECKED), set()
    with closing(Database(is_checked=False)) as database:
        for number in range(400):
            if number % 40 == 0:
                follower = Release(SOURCE, leader, follows=True)
            database.run(steps := draw_steps(rng))
            leader.proxy.run(steps)
            follower._put(leader.last_writes)
            builder = follower.machine.indexes
            if rng.random() < 0.5:
                builder.step(lambda: rng.random() < 0.1)
            elif rng.random() < 0.3:
                while builder.backlog or builder.is_counting:
                    builder.step(bool)
                expected = Counter(name for name, _, _ in database.sql(BROKEN))
                assert (
                    +Counter({it.name: it.broken_references for it in builder.facts()}) == expected
                )
                assert expected.total() == len(database.sql("PRAGMA foreign_key_check"))
                seen.add(expected.total())
    assert len(seen) > 5


@pytest.mark.parametrize("seed", ci_and_deep(range(10), 1))
def test_no_query_sees_a_broken_reference_while_leaders_are_killed(seed):
    rng, kind, counts = random.Random(seed), module_of(SOURCE).App, Counter()
    remote = type("Remote", (DeferredProxy, kind), {})

    def check(rows):
        authors, shelves, books, editors = rows
        referred = {it[1] for it in (*authors, *books, *editors)}
        assert referred <= {None, *(key for key, _ in authors)}
        assert {it[2] for it in books} <= {None, *(key for (key,) in shelves)}

    async def call(app):
        for _ in range(60):
            try:
                await app.run(draw_steps(rng))
                counts["accepted"] += 1
            except BrokenReference:
                counts["refused"] += 1
            check(await app.rows())

    with InProcessCluster(kind) as cluster:
        callers = [remote(cluster.client(timeout_seconds=60)) for _ in range(4)]
        done = gatherResults(
            [Deferred.fromCoroutine(call(it)) for it in callers], consumeErrors=True
        )
        for goal in 40, 100, 160:
            cluster.until(lambda goal=goal: counts.total() >= goal or done.called)
            cluster.crash(leader := cluster.leader)
            assert counts.total() < 240
            cluster.until(lambda goal=goal: counts.total() >= goal + 20 or done.called)
            cluster.restart(leader)
        cluster.run(done)
        cluster.advance(2)
        for node in cluster.nodes.values():
            check(node.replica.machine.query(["rows", {}]))
            assert not any(it["broken_references"] for it in node.status()["indexes"])
    assert min(counts["accepted"], counts["refused"]) > 20
