"""The Sphinx configuration of `make docs`.

The source folder is the repository's root, so that relative links work both on the site and on a
code-hosting site, and Sphinx checks all of them. The navigation follows the links in the README
files, so the Markdown needs no Sphinx directives.
"""

import posixpath
import re
import shutil
from pathlib import Path

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx

from magnetar import __version__

project = "Magnetar"
release = __version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]

root_doc = "README"
include_patterns = ["*.md", "client/README.md", "deploy/*.md", "docs/**"]
exclude_patterns = [".*", "build", "env", "docs/conf.py"]
myst_heading_anchors = 4
smartquotes = False  # they would turn the two hyphens of an option into a dash

default_role = "code"
autodoc_default_options = {"undoc-members": True}
autodoc_member_order = "bysource"
autodoc_preserve_defaults = True
napoleon_numpy_docstring = False
napoleon_use_ivar = True
maximum_signature_line_length = 90
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"Magnetar {release}"
html_copy_source = False
html_show_copyright = False

PAGE_LINK = re.compile(r"\]\(([\w/-]+)\.(?:md|rst)\)")
DIFFERENCES_LINK = re.compile(r"\[these differences\]\((.+?)\)\.\n$")


def add_navigation(app: Sphinx, docname: str, source: list[str]) -> None:
    """Append a hidden table of contents to the root page and to the README of each docs folder."""
    if docname == root_doc:
        links = source[0].partition("\n## Documentation\n")[2]
    elif docname.startswith("docs/") and posixpath.basename(docname) == "README":
        links = source[0]
    else:
        return
    pages = "\n".join(dict.fromkeys(PAGE_LINK.findall(links)))
    source[0] += f"\n```{{toctree}}\n:hidden:\n\n{pages}\n```\n"


def include_differences(app: Sphinx, docname: str, source: list[str]) -> None:
    """Append the table of a differential test to the page that ends with a link to it."""
    if link := DIFFERENCES_LINK.search(source[0]):
        page = Path(app.srcdir, docname).parent / link[1]
        source[0] += "\n" + "".join(re.findall(r"^\|.*\n", page.read_text(), re.MULTILINE))


def unlink_folders(app: Sphinx, doctree: nodes.document) -> None:
    """Show links to existing folders as text, because the site has no page for a folder."""
    base = Path(app.srcdir, app.env.docname).parent
    for link in list(doctree.findall(addnodes.pending_xref)):
        if link["reftype"] == "myst" and link.get("refdomain") != "doc":
            target = link["reftarget"]
            if target and (base / target).is_dir():
                link.replace_self(link.children)


def unlink_builtin_type(app: Sphinx, doctree: nodes.document) -> None:
    """Sphinx would link the annotation `type` to an attribute of that name."""
    for link in list(doctree.findall(addnodes.pending_xref)):
        if link.get("refdomain") == "py" and link["reftarget"] == "type":
            link.replace_self(nodes.Text("type"))


def prepare_docstring(
    app: Sphinx, kind: str, name: str, member: object, options: object, lines: list[str]
) -> None:
    """Drop docstrings that are not meant for users, and keep napoleon from misreading others."""
    if kind == "module" or (lines and lines[0].startswith("Alias for field number")):
        lines.clear()
    elif kind in ("attribute", "property") and lines:
        # Napoleon would take the text before a colon in the first line for a type.
        lines[:0] = ["..", ""]


def write_index(app: Sphinx, error: Exception | None) -> None:
    """Copy the root page to index.html, where browsers and web servers look for it."""
    if error is None and app.builder.name == "html":
        shutil.copyfile(app.outdir / f"{root_doc}.html", app.outdir / "index.html")


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_navigation)
    app.connect("source-read", include_differences)
    app.connect("doctree-read", unlink_folders)
    app.connect("doctree-read", unlink_builtin_type)
    app.connect("autodoc-process-docstring", prepare_docstring, priority=400)
    app.connect("build-finished", write_index)
