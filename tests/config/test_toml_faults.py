"""What people write in place of TOML is told with the key, what stands there, and what to write."""

from __future__ import annotations

import codecs
import tomllib

import pytest

from raft.config.toml_faults import explain
from raft.text_files import decode_text


def told(text: str) -> str:
    try:
        tomllib.loads(text)
    except ValueError as error:
        return explain(text, error)
    raise AssertionError("it is read")


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("cluster = “demo”", 'cluster: “ is a left double quotation mark; write " around a string'),
        ("cluster = demo", 'cluster = demo: put it in quotes: "demo"'),
        ("path = /var/lib/raft", 'path = /var/lib/raft: put it in quotes: "/var/lib/raft"'),
        ('cluster = "demo', 'cluster = "demo: a " is missing at its end'),
        ('cluster = "demo",', "remove the , at its end"),
        ('cluster = "demo" // ours', "a comment begins with #"),
        ("; ours", "a comment begins with #"),
        ('cluster: "demo"', "cluster: write = instead of the colon"),
        ("cluster =", "cluster: a value is missing"),
        ('cluster =\N{NO-BREAK SPACE}"demo"', "cluster: there is a no-break space (U+00A0)"),
        ("forward = False", "forward = False: write false"),
        ("forward = yes", "forward = yes: write true"),
        ("heartbeat = 0,1", "heartbeat = 0,1: write 0.1"),
        ("heartbeat = 60ms", "heartbeat = 60ms: write the number without its unit"),
        ("bytes = 4,194,304", "bytes = 4,194,304: write 4_194_304"),
        (
            r'peers = "tcp:\:\:1:7001"',
            r"peers: write \\ for a \; an IPv6 address may be written [::1",
        ),
        ("[members]\n[members]", "write [[members]] with two brackets"),
        ("[node]\n[timings]\n[node]", "the table [node] appears twice"),
        ("a = 1\na = 2", "a appears twice in its table"),
    ],
)
def test_a_line_is_told_with_its_remedy(line: str, said: str) -> None:
    found = told(f"# “quotes” in a comment are fine\n{line}\n")
    assert found.startswith("line ")
    assert said in found
    assert "\n" not in found


def test_a_line_that_nobody_knows_is_shown() -> None:
    assert told("a = [1, 2}") == "line 1: Unclosed array: a = [1, 2}"


@pytest.mark.parametrize(
    "content",
    [
        "a = 'ü'\n".encode(),
        codecs.BOM_UTF8 + "a = 'ü'\n".encode(),
        "a = 'ü'\n".encode("utf-16"),
        "a = 'ü'\r\n".encode("utf-16-le"),
        "a = 'ü'\r".encode(),
    ],
)
def test_text_is_read_as_editors_save_it(content: bytes) -> None:
    assert decode_text(content) == "a = 'ü'\n"
