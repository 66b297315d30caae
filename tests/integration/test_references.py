"""A class with references, beside nodes and callers of txraft 0.8, which has none."""

import os
import subprocess
import sys

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from raft.errors import CommandError
from raft.testing.processes import twistd
from tests.integration.releases import COMMIT_0_8, restarted, unpacked

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(180)]

SOURCE = """
import sys
import raft.objects
from raft.blocking import BlockingClient
from raft.errors import CommandError
from raft.objects import BlockingProxy, Durable, Index, Refusal, Table, command

KEYWORDS = {"references": "authors"} if hasattr(raft.objects, "BrokenReference") else {}

class App(Durable):
    authors: Table[int, str] = Table({1: "Ada"})
    books: Table[int, int]
    by_author = Index[int, int, int]("books", lambda _, author: author, **KEYWORDS)

    @command
    def put(self, book: int, author: int) -> None:
        self.books[book] = author

class Remote(BlockingProxy, App): ...

def main():
    with BlockingClient(sys.argv[1:], timeout_seconds=30) as client:
        try:
            Remote(client).put(12, 7)
        except Refusal as error:
            print(isinstance(error, CommandError), error.reason)
"""


@pytest.mark.deep
@pytest_twisted.ensureDeferred
async def test_a_reference_that_was_broken_during_a_rollback_is_reported(
    make_cluster, connect, tmp_path, releases
):
    (tmp_path / "app.py").write_text(SOURCE)
    env, path = unpacked(COMMIT_0_8, releases)
    released = [env, f"{path}{os.pathsep}{tmp_path}"]
    settings = {"election_timeout": 1.0, "machine_path": str(tmp_path)}
    cluster = make_cluster(machine="app:App", settings=settings)
    await cluster.start()
    client = connect(cluster, timeout_seconds=30)

    def put(book, author):
        return client.write(["put", {"book": book, "author": author}])

    async def all_report(count, problems):
        async def agree():
            return all(
                each
                and [it["broken_references"] for it in each["indexes"]] == [count]
                and [it["kind"] for it in each["problems"]].count("index-rows") == problems
                for each in (await cluster.statuses()).values()
            )

        await cluster.until(agree, 20.0, f"the nodes do not report {count}")

    await put(10, 1)
    with pytest.raises(CommandError, match="reference"):
        await put(11, 7)
    words = [*released, sys.executable, "-c", "import app; app.main()", *cluster.addresses]
    done = await deferToThread(
        subprocess.run, words, cwd=tmp_path, capture_output=True, text=True, timeout=90
    )
    assert done.stdout.split() == ["True", "$reference"], done.stderr

    for node in cluster.nodes.values():
        await restarted(cluster, node, [*released, *twistd()])
    await put(11, 7)
    for node in cluster.nodes.values():
        await restarted(cluster, node, twistd())
    await all_report(1, problems=1)
    await put(11, 1)
    await all_report(0, problems=0)
    assert not any(each["diverged"] for each in (await cluster.wait_until_equal()).values())
