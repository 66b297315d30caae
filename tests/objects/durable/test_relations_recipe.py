"""The guide's recipe for foreign keys runs, and leaves no reference without its row."""

import re
from pathlib import Path

import pytest

from raft.objects import BlockingProxy, BrokenReference
from raft.testing import InProcessCluster
from tests.objects.loading import load

GUIDE = Path(__file__).parents[3] / "docs/howto/replicated-class.md"
INSPECTION = """
    @query
    def inspect(self) -> tuple[list[int], dict[int, int | None], list[tuple[int, int]]]:
        return [*self.authors], {at: it.editor for at, it in self.posts.items()}, [*self.likes]
"""


def recipe():
    section = GUIDE.read_text("utf-8").partition("## Relate tables")[2]
    return re.findall(r"```python\n(.*?)```", section, re.DOTALL)[0] + INSPECTION


@pytest.mark.slow
def test_ids_references_cascades_and_links_work_as_the_guide_shows():
    module = load(recipe())
    with InProcessCluster(module.Blog) as cluster:
        blog = type("Remote", (BlockingProxy, module.Blog), {})(cluster)
        ada, bob = blog.add_author("Ada"), blog.add_author("Bob")
        engines = blog.add_post(module.Post(ada, "Engines"))
        looms = blog.add_post(module.Post(bob, "Looms", editor=ada))
        notes = blog.add_post(module.Post(ada, "Notes"))
        assert (ada, bob, engines, looms, notes) == (1, 2, 3, 4, 5)
        for reader, post in (bob, engines), (bob, looms), (ada, looms):
            blog.like(reader, post)
        assert blog.titles_liked_by(bob) == ["Engines", "Looms"]

        blog.delete_author(ada)
        with pytest.raises(BrokenReference):
            blog.add_post(module.Post(ada, "Orphan"))
        with pytest.raises(BrokenReference):
            blog.like(bob, engines)
        assert blog.inspect() == ([bob], {looms: None}, [(bob, looms)])

        # The post with the highest id is gone, and the next one does not get its id.
        assert blog.add_post(module.Post(bob, "Cards")) == notes + 1


@pytest.mark.slow
def test_the_query_of_the_guide_lists_the_rows_that_were_broken_before():
    older = load(re.sub(r', references="\w+"', "", recipe()))
    with InProcessCluster(older.Blog, nodes=1) as cluster:
        blog = type("Remote", (BlockingProxy, older.Blog), {})(cluster)
        posts = [blog.add_post(older.Post(it, "")) for it in (7, blog.add_author("Ada"), 7, 8)]
        cluster.deploy(load(recipe()).Blog)
        assert blog.posts_without_author() == [posts[0], *posts[2:]]
