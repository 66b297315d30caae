from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from tests.security.secured import SecuredNodes


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[SecuredNodes]:
    made = SecuredNodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))
