"""The node's log takes from `logging` only what the application has not configured."""

import io
import logging

import pytest
from twisted.logger import Logger, LoggingFile, LogLevel

from raft.ops.process_log import ProcessLog


@pytest.fixture
def logged(tmp_path, monkeypatch):
    """Return a function that runs a program with new loggers, and returns the node's log."""

    def run(before=lambda: None, after=lambda: None):
        root = logging.RootLogger(logging.WARNING)
        with monkeypatch.context() as patch:
            patch.setattr(logging, "root", root)
            patch.setattr(logging, "lastResort", logging.lastResort)
            patch.setattr(logging.Logger, "root", root)
            patch.setattr(logging.Logger, "manager", logging.Manager(root))
            before()
            level, log = root.level, ProcessLog(str(tmp_path / "log"))
            log.start("shop.machine")
            assert root.level == level
            after()
            for name in ("shop.stock", "httpx"):
                logging.getLogger(name).info("i")
                logging.getLogger(name).warning("w")
        return [line.split()[1] for line in (tmp_path / "log").read_text().splitlines()]

    return run


def test_without_a_configuration_only_the_machines_package_logs_info(logged):
    assert logged() == ["[shop.stock#info]", "[shop.stock#warn]", "[httpx#warn]"]


@pytest.mark.parametrize("name", ["httpx", None])
def test_a_level_brings_back_the_info_of_other_packages(logged, name):
    assert "[httpx#info]" in logged(lambda: logging.getLogger(name).setLevel(logging.INFO))


@pytest.mark.parametrize(
    ("name", "own", "nodes"), [(None, "w w", []), ("shop.stock", "w", ["[httpx#warn]"])]
)
def test_a_handler_gets_what_it_would_get_without_a_node(logged, name, own, nodes):
    handler = logging.StreamHandler(stream := io.StringIO())
    assert logged(lambda: logging.getLogger(name).addHandler(handler)) == nodes
    assert stream.getvalue().split() == own.split()


def test_a_configuration_after_the_start_takes_over(logged):
    stream = io.StringIO()
    assert logged(after=lambda: logging.basicConfig(stream=stream)) == []
    assert "WARNING:httpx:w" in stream.getvalue()


def test_a_library_with_a_null_handler_stays_silent_as_in_any_program(logged):
    """The warnings of urllib3 have whole URLs."""
    handler = logging.NullHandler()
    assert "[httpx#warn]" not in logged(lambda: logging.getLogger("httpx").addHandler(handler))


def test_a_record_on_standard_error_keeps_its_level(tmp_path):
    stream = LoggingFile(Logger(observer=ProcessLog(str(tmp_path / "log"))), LogLevel.error)
    stream.write("WARNING:root:low stock\nTraceback\n")
    lines = (tmp_path / "log").read_text().splitlines()
    assert [line.split()[1].partition("#")[2] for line in lines] == ["warn]", "error]"]
