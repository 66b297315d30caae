"""Sphinx configuration: `tox -e docs` builds the site from the root of the repository.

The pages are plain Markdown. The navigation comes from the last table of docs/index.md, and the
API pages from docs/api.
"""

from __future__ import annotations

import posixpath
import re
import shutil
from pathlib import Path
from typing import Any

from docutils import nodes
from sphinx.addnodes import desc_parameterlist
from sphinx.application import Sphinx
from sphinx.util.nodes import make_refnode

from raft.release import VERSION

project = "txraft"
release = VERSION

extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "sphinx.ext.napoleon",
    "repoze.sphinx.autointerface",
]
root_doc = "README"
include_patterns = ["*.md", "docs/**", "benchmarks/peers/README.md", "examples/README.md"]
exclude_patterns = [".*", "*-venv", "build", "raft", "tests"]
myst_heading_anchors = 3
highlight_language = "python"

FOREIGN_BASES = (
    "BaseException, Enum, Mapping, MultiService, MutableMapping, Options, Service, dict, str"
)
"""What a public class inherits from these is not shown."""

# Docstrings use single backticks: a link if the name is public, and otherwise code.
default_role = "py:obj"
autoclass_content = "both"
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
autodoc_default_options = {"members": True, "inherited-members": FOREIGN_BASES}
napoleon_use_ivar = True
python_use_unqualified_type_names = True
python_maximum_signature_line_length = 90
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"txraft {VERSION}"
html_show_copyright = False
html_copy_source = False
html_static_path = ["static"]
html_css_files = ["site.css"]

API_PAGES = "raft aio blocking coordination objects testing errors interfaces other".split()


def toctree(pages: list[str], option: str) -> str:
    """Return the directive that puts `pages` into the navigation."""
    return "\n".join(["", "```{toctree}", option, "", *pages, "```", ""])


def add_navigation(app: Sphinx, name: str, source: list[str]) -> None:
    """Append the navigation to the pages that lead to others."""
    if name == root_doc:
        manual = Path(app.srcdir, "docs/index.md").read_text("utf-8").partition("## All pages")[2]
        source[0] += toctree(["docs/index"], ":hidden:")
        for part, links in re.findall(r"^\| (.+?) \| (\[.*) \|$", manual, re.MULTILINE):
            paths = re.findall(r"\]\((.+?)\.md\)", links)
            pages = [posixpath.normpath(f"docs/{each}") for each in paths]
            source[0] += toctree(pages, f":hidden:\n:caption: {part}")
    elif name.endswith("/index") and name != "docs/index":
        pages = re.findall(r"^\| \[.+?\]\((.+?)\.md\)", source[0], re.MULTILINE)
        source[0] += toctree(pages, ":hidden:")
    elif name == "docs/reference/api":
        source[0] += toctree([f"/docs/api/{each}" for each in API_PAGES], ":hidden:")


def mark_examples(*event: Any) -> None:
    """Show an indented paragraph of a docstring as code, as `help()` readers take it."""
    lines: list[str] = event[-1]
    text = re.sub(r"(?m)^(\S.*(?<!::))\n\n(?=    \S)", r"\1\n\n::\n\n", "\n".join(lines))
    lines[:] = text.split("\n")


def keep_first_sentence(_app: Sphinx, what: str, *event: Any) -> None:
    """Put a comment before an attribute's docstring, or all before a colon is taken for a type."""
    lines: list[str] = event[-1]
    if lines and what in ("attribute", "data", "property"):
        lines[:0] = ["..", ""]


def name_interfaces(*event: Any) -> tuple[str | None, ...]:
    """Write a zope interface in a signature by its name; its repr cannot be parsed."""
    return tuple(each and re.sub(r"<InterfaceClass (.+?)>", r"~\1", each) for each in event[-2:])


def shorten_types(_: Sphinx, tree: nodes.document) -> None:
    """Remove the modules from types that Sphinx cannot parse, such as those with a ParamSpec."""
    for parameters in tree.findall(desc_parameterlist):
        for text in list(parameters.findall(nodes.Text)):
            text.parent.replace(text, nodes.Text(re.sub(r"~(\w+\.)*", "", text)))


def link_public_name(app: Sphinx, env: Any, node: Any, content: nodes.Element) -> Any:
    """Link a class that is named without its module, if only one public class has that name."""
    target = node["reftarget"]
    if node.get("refdomain") != "py" or not target[:1].isupper():
        return None
    found = [
        each
        for name, each in env.domains.python_domain.objects.items()
        if name.endswith(f".{target}") and not each.aliased
    ]
    if len(found) != 1:
        return None
    return make_refnode(app.builder, node["refdoc"], found[0].docname, found[0].node_id, content)


def add_index(app: Sphinx, error: Exception | None) -> None:
    """Make the README the first page of the site."""
    if error is None:
        shutil.copy(Path(app.outdir, "README.html"), Path(app.outdir, "index.html"))


def setup(app: Sphinx) -> None:
    """Connect the functions above."""
    app.connect("source-read", add_navigation)
    app.connect("autodoc-process-docstring", mark_examples, priority=400)
    app.connect("autodoc-process-docstring", keep_first_sentence, priority=400)
    app.connect("autodoc-process-signature", name_interfaces)
    app.connect("doctree-read", shorten_types)
    app.connect("missing-reference", link_public_name)
    app.connect("build-finished", add_index)
