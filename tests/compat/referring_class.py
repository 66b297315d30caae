"""The class of `release-2-references.json`. Do not edit it."""

from raft.objects import Durable, Index, Table


class Library(Durable):
    authors: Table[int, str]
    books: Table[str, int]
    by_author = Index[int, str, int]("books", lambda _, author: author, references="authors")
