"""Say what pyproject.toml cannot: which packages there are, one of them inside twisted/.

`package_dir` must be given although "." is the default: only then does an editable install
put the checkout itself on sys.path, where Twisted looks for plugins. And there must be no
`__init__.py` in twisted/ or twisted/plugins/: it would replace Twisted's own.
"""

import re
import tomllib
from pathlib import Path

from setuptools import find_packages, setup

ROOT = Path(__file__).parent


def description() -> str:
    """Return the README for a package index, on which relative links would lead nowhere.

    They point to the site at `project.urls.Documentation`, or become plain text without that.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    site = project.get("urls", {}).get("Documentation", "").rstrip("/")

    def replaced(link: re.Match[str]) -> str:
        is_image, text, path = link.groups()
        if is_image:
            return site and f"![{text}]({site}/_images/{Path(path).name})"
        return (
            f"[{text}]({site}/{path.replace('.md', '.html')})" if site and ".md" in path else text
        )

    readme = (ROOT / "README.md").read_text("utf-8")
    return re.sub(r"(!?)\[([^\]]+)\]\(([\w./-]+(?:#[\w-]+)?)\)", replaced, readme)


setup(
    long_description=description(),
    long_description_content_type="text/markdown",
    package_dir={"": "."},
    packages=[*find_packages(include=["raft", "raft.*"]), "twisted.plugins"],
    py_modules=["pytest_txraft"],
)
