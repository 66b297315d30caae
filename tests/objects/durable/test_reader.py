"""What the reader finds in code that has no source file, and when its answer is "unknown"."""

import re
from pathlib import Path

import pytest

from raft.objects.durable import reader
from raft.objects.durable.reader import names
from raft.objects.durable.reader.source import Source

MODULE = """
from shutil import copyfile
class Mail: ...
def convert(shop): return shop.orders or convert(shop)
def method(self, other): {}
"""


def method_with(body):
    exec(MODULE.format(body), scope := {"__name__": "shop"})
    return scope["method"]


@pytest.mark.parametrize(
    ("body", "found"),
    [
        ("self.a += other.b", {"a"}),
        ("return other, self.a()", {"a"}),
        ("return lambda: [self.a for _ in self.b]", {"a", "b"}),
        ("return lambda self: self.a", set()),
        ("return self, other.a", None),
        ("return lambda: convert(self)", None),
        ("eval('self.a')", None),
        ("convert(locals()['self'])", None),
    ],
)
def test_the_attributes_of_self_need_no_source(body, found):
    assert not Source(method_with(body)).definitions
    assert names.attributes_of_self(method_with(body)) == found


def test_the_names_of_a_built_in_function_are_unknown():
    assert names.attributes_of_self(len) is None
    assert names.outer_names(len) is None


def test_a_helper_mentions_what_its_functions_do_unless_they_are_of_a_library():
    helper = property(method_with("copyfile(convert(self.owner), 'a')"))
    found = names.mentioned_names([helper], "shop")
    assert found == {"copyfile", "convert", "owner", "a", "orders"}


@pytest.mark.parametrize(
    ("body", "found"),
    [
        ("self.enqueue('mail', Mail())", [("mail", "Mail")]),
        ("job = Mail(str()); self.enqueue('mail', job)", [("mail", "Mail")]),
        ("self.enqueue(other, Mail())", []),
        ("self.enqueue('mail', convert(self))", []),
    ],
)
def test_the_classes_of_jobs_need_no_source(body, found):
    calls = names.constructed_arguments(method_with(body), "enqueue")
    assert [(queue, cls.__name__) for queue, cls in calls] == found


def test_no_other_folder_reads_code():
    reading = re.compile(r"import dis\b|co_names|co_consts|co_code|getsource|linecache|ast\.parse")
    files = Path(reader.__file__).parents[1].rglob("*.py")
    assert {it.parent.name for it in files if reading.search(it.read_text("utf-8"))} == {"reader"}
