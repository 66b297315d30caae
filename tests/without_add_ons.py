"""A plugin for a copy of the package without its add-ons. It skips the tests that ask for one.

Some tests outside the add-ons' folders try one feature with every kind of state machine.
"""

import re

import pytest

ADD_ON = "(objects|coordination|sqlite|tools)"
MISSING = re.compile(
    rf"No module named \\?'(raft|tests)\.{ADD_ON}\b|cannot import name '{ADD_ON}' from 'raft'"
    # A file of tests whose import has failed stays in `sys.modules`, without its names.
    r"|cannot import name '\w+' from 'tests\."
)


def skip_if_missing(report):
    if report.failed and MISSING.search(f"{report.longreprtext} {report.sections}"):
        report.outcome, report.longrepr = "skipped", (report.nodeid, 0, "it needs an add-on")
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    return skip_if_missing((yield))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    return skip_if_missing((yield))
