"""An argument of the wrong kind gets an error that names it, its value or its type."""

import ast
from datetime import timedelta

import pytest

from raft import RaftError
from tests.slips import calls
from tests.slips.scene import Scene

TABLE = [
    (calls.CLIENT + calls.CLIENT_REFUSES, ["twisted", "asyncio"]),
    (calls.COORDINATION, ["twisted", "asyncio", "blocking"]),
    (calls.NODE + calls.NODE_REFUSES + calls.CONSTRUCTORS + calls.TESTING, ["twisted"]),
]
ROWS = [
    # A pair as the peer is an address, which is dialled on the real reactor.
    pytest.param(line, flavour, marks=[pytest.mark.real_clock] * ("peer=" in line))
    for lines, flavours in TABLE
    for line in filter(None, lines.splitlines())
    for flavour in flavours
]
OTHER_NAMES = {
    "parties": "size",
    "prefix": "name",
    "operation": "expected a list",
    "sessions": "session",
    "members": "member",
    "new": "member",
    "credentials": "tls",
    "peer": "address",
    "name": "node",
}
"""What an error may call an argument instead."""


def keywords(tree):
    return [each for each in ast.walk(tree) if isinstance(each, ast.keyword)]


def slips(line):
    """Yield each expression in which `SLIP` replaces an argument, its name, and a wrong value."""
    for at, keyword in enumerate(keywords(ast.parse(line))):
        for value in calls.SLIPS.get(calls.KIND_OF.get(keyword.arg), ()):
            if isinstance(value, timedelta) and any(each in line for each in calls.RIGHT):
                continue
            keywords(tree := ast.parse(line))[at].value = ast.Name("SLIP")
            yield ast.unparse(tree), keyword.arg, value


def error_of(line, flavour, directory, slip=None):
    with Scene(flavour, directory) as scene:
        try:
            scene.run(eval(line, scene.names() | {"SLIP": slip}))
        except Exception as error:
            return error
    return None


def is_clear(error, name, value):
    signs = name, OTHER_NAMES.get(name, name), repr(value), type(value).__name__
    is_named = any(each in str(error) for each in signs)
    return isinstance(error, RaftError | TypeError | ValueError) and is_named


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize(("line", "flavour"), ROWS)
def test_each_slip_is_named(line, flavour, tmp_path_factory, logged_errors):
    directory = tmp_path_factory.mktemp("s")
    error = error_of(line, flavour, directory)
    assert error is None or line in calls.CLIENT_REFUSES + calls.NODE_REFUSES, error
    found = [
        (name, value, error)
        for wrong, name, value in slips(line)
        if not is_clear(error := error_of(wrong, flavour, directory, value), name, value)
    ]
    logged_errors.flush()
    assert not found, found
