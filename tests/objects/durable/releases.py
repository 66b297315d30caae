"""Releases of a class from their source, whose commands and queries run any statements."""

import ast
import textwrap

import pytest

from raft.errors import BadConfiguration, CommandError
from raft.internal_interfaces import JOB_ENUMS
from raft.objects.durable.schema.evolution import ENUMS, recorded_in
from raft.objects.durable.state.store import TYPES
from raft.objects.durable.values import pack
from raft.objects.table import MISSING
from tests.objects.durable.bench import Bench
from tests.objects.loading import load

HEAD = """
import collections, copy, dataclasses, itertools
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import InitVar, dataclass, replace
from datetime import UTC, date, time, timedelta, timezone
from decimal import Decimal
from functools import cached_property
from math import inf, nan
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo
from attrs import evolve, validators
from msgspec import UNSET, Meta, Struct, UnsetType
BERLIN, HOUR = ZoneInfo("Europe/Berlin"), timedelta(hours=1)
SEEN = []
"""
METHODS = """
    @command
    def do(self, code: str) -> None:
        exec(code, {**globals(), "self": self})

    @query
    def see(self, code: str) -> None:
        SEEN.append(eval(code, {**globals(), "self": self}))
"""


def module_of(source, keeps_source=False):
    """Load a module whose source ends within the body of its class `App`."""
    head = HEAD + ("import pydantic\n" if "pydantic" in source else "")
    return load(head + textwrap.dedent(source).rstrip() + "\n" + METHODS, keeps_source)


class Release(Bench):
    """A running release. It starts on the state of `earlier`, and leads unless it `follows`."""

    def __init__(self, source, earlier=None, follows=False, keeps_source=False):
        self.source, self.module = source, module_of(source, keeps_source)
        super().__init__(self.module.App, earlier, follows)

    def do(self, code):
        self.proxy.do(code)
        return self

    def see(self, code):
        self.proxy.see(code)
        return self.module.SEEN.pop()

    def value(self, code):
        return eval(code, vars(self.module))

    def failure(self, code):
        """Return the text of the error with which a command fails, and changes nothing."""
        before = self.state()
        with pytest.raises(CommandError) as caught:
            self.do(code)
        assert self.state() == before
        return f"{caught.value.reason}: {caught.value.detail}"

    def as_of_0_12(self):
        """Remove the history of enums, which that release of txraft has not recorded."""
        recorded = recorded_in(self.machine.store[TYPES].get(b""))
        recorded.accepted.pop(ENUMS, None)
        jobs = [
            (JOB_ENUMS, key, None) for key, _ in self.machine.store[JOB_ENUMS].forwards(MISSING)
        ]
        self._put([(TYPES, b"", pack(recorded)), *jobs])
        return self

    def then(self, source):
        return Release(source, self)


def refusal(source, earlier=None):
    """Return the text with which a release refuses to start."""
    with pytest.raises(BadConfiguration) as caught:
        Release(source, earlier)
    return str(caught.value)


def advised(text, keyword):
    """Return all values that a message advises for `renamed` or `retired`, joined."""
    end = "}" if keyword == "renamed" else "]"
    found = [each[: each.index(end) + 1] for each in text.split(f"{keyword}=")[1:]]
    values = [ast.literal_eval(each) for each in found]
    if keyword == "renamed":
        return {name: former for each in values for name, former in each.items()}
    return [name for each in values for name in each]


def with_keywords(source, **keywords):
    given = "".join(f", {name}={value!r}" for name, value in keywords.items())
    return source.replace("App(Durable", f"App(Durable{given}")
