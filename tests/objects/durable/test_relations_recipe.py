"""The guide's recipe for foreign keys runs, and leaves no reference without its row."""

import re
from pathlib import Path

import pytest

from raft.objects import BlockingProxy
from raft.testing import InProcessCluster
from tests.objects.loading import load

GUIDE = Path(__file__).parents[3] / "docs/howto/replicated-class.md"
INSPECTION = """
    @query
    def inspect(self, author: int) -> tuple[list[int], list[int], list[tuple[int, str]], bool]:
        return [*self.authors], [*self.posts], [*self.tags], author in self.by_author
"""


@pytest.mark.slow
def test_ids_references_cascades_and_links_work_as_the_guide_shows():
    section = GUIDE.read_text("utf-8").partition("## Relate tables")[2]
    module = load(re.findall(r"```python\n(.*?)```", section, re.DOTALL)[0] + INSPECTION)
    with InProcessCluster(module.Blog) as cluster:
        blog = type("Remote", (BlockingProxy, module.Blog), {})(cluster)
        ada, bob = blog.add_author("Ada"), blog.add_author("Bob")
        engines = blog.add_post(ada, "Engines", ["maths", "history"])
        looms = blog.add_post(bob, "Looms", ["history"])
        notes = blog.add_post(ada, "Notes", ["maths"])
        assert (ada, bob, engines, looms, notes) == (1, 2, 3, 4, 5)
        assert blog.tags_of(engines) == ["history", "maths"]
        assert blog.titles_with("history") == ["Engines", "Looms"]
        assert blog.inspect(ada)[-1]

        blog.delete_author(ada)
        with pytest.raises(module.NotFound):
            blog.add_post(ada, "Orphan", ["maths"])
        assert blog.inspect(ada) == ([bob], [looms], [(looms, "history")], False)
        assert (blog.titles_with("maths"), blog.titles_with("history")) == ([], ["Looms"])

        # The post with the highest id is gone, and the next one does not get its id.
        assert blog.add_post(bob, "Cards", []) == notes + 1
